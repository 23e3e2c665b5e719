"""Plans `auth apply`: finds the changes, validates them, and puts them in a safe order.

A change is safe if it takes no right from a user that has it in the target, and gives none that the user
lacks there. Granting before revoking achieves the first. For the second, a grant sometimes has to wait: a
user that leaves a role must not get the role's new permissions, and a user that joins a role must not get the
permissions that the role is losing.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, chain
from operator import or_

from etcdpy.state.auth import ROOT
from etcdpy.state.auth.ranges import is_valid_range
from etcdpy.tools.access.accounts import Accounts, Change, name_label
from etcdpy.tools.access.rights import Rights, number_borders
from etcdpy.tools.changes.problems import Problem


class NoSafeOrder(Exception):
    """The changes cannot be made one by one without an unsafe state."""


def find_changes(current: Accounts, target: Accounts) -> list[Change]:
    """Return the differences: creations, grants, revocations and deletions, in that order."""
    return [
        *(Change("create", role=role) for role in sorted(target.roles.keys() - current.roles.keys())),
        *(Change("create", user) for user in sorted(target.users.keys() - current.users.keys())),
        *_surplus("grant", target, current, target),
        *_surplus("revoke", current, target, target),
        *(Change("delete", user) for user in sorted(current.users.keys() - target.users.keys())),
        *(Change("delete", role=role) for role in sorted(current.roles.keys() - target.roles.keys())),
    ]


def _surplus(action: str, more: Accounts, less: Accounts, target: Accounts) -> Iterator[Change]:
    """Yield a change for each right and role that only `more` has, among the accounts of `target`."""
    for role in sorted(target.roles):
        for keys, rights in sorted(more.roles.get(role, {}).items()):
            if extra := rights & ~less.roles.get(role, {}).get(keys, 0):
                yield Change(action, role=role, keys=keys, rights=extra)
    for user in sorted(target.users):
        for role in sorted(more.users.get(user, frozenset()).difference(less.users.get(user, ()))):
            yield Change(action, user, role)


def find_problems(current: Accounts, target: Accounts, callers: Collection[str]) -> Iterator[Problem]:
    """Yield the objections to a target. `callers` has the users that may be running this command."""
    for user, roles in sorted(current.users.items()):
        is_deleted = user not in target.users
        is_demoted = ROOT in roles and ROOT not in target.users.get(user, ())
        if (user == ROOT or user in callers) and (is_deleted or is_demoted):
            remedy = "keep it in the file with the role root" + (
                "" if user == ROOT else ", or log in as root"
            )
            yield Problem("lockout", f"the file would lock out the user {name_label(user)}; {remedy}")
    held = {role for roles in target.users.values() for role in roles}
    for role in sorted(held - target.roles.keys() - {ROOT}):
        yield Problem("role", f"a user has the role {name_label(role)}, which the file does not define")
    for role, granted in sorted(target.roles.items()):
        for keys, rights in granted.items():
            # Early releases of etcd accepted such a range, so it may stay as it is.
            if not is_valid_range(*keys) and rights != current.roles.get(role, {}).get(keys):
                text = f"the role {name_label(role)} has an empty key or range: {keys.label}"
                yield Problem("range", text)


def order_changes(current: Accounts, target: Accounts, changes: Sequence[Change]) -> list[Change]:
    """Return the result of `find_changes` in a safe order. Raises NoSafeOrder."""
    rehearsal = _Rehearsal(current, target, changes)
    to_roles, to_users, from_users, from_roles = rehearsal.stages
    while True:
        rehearsal.attempt(to_roles)
        rehearsal.attempt(to_users)
        if not (to_roles.pending or to_users.pending):
            break
        if not (rehearsal.attempt(from_users) or rehearsal.attempt(from_roles)):
            user = name_label(min(to_users.pending or from_users.pending))
            roles = sorted({grant.role for grant in to_roles.changes() + to_users.changes()})
            raise NoSafeOrder(
                f"in any order, these changes would briefly give the user {user} too many or too few rights; "
                f"in the file, give these roles new names: {', '.join(map(name_label, roles))}"
            )
    deleted_roles = [change for change in changes if change.action == "delete" and not change.user]
    return [*rehearsal.done, *from_users.changes(), *from_roles.changes(), *deleted_roles]


class _Stage:
    """The changes of one kind that have not been made.

    Attributes:
        pending: the changes by the name of the user or role that they change.
        due: the names whose changes may have become safe since their last attempt.
    """

    def __init__(self, changes: Iterable[Change], *, is_of_users: bool) -> None:
        self.is_of_users = is_of_users
        self.pending: dict[str, list[Change]] = defaultdict(list)
        for change in changes:
            if change.user if is_of_users else change.keys:
                self.pending[change.user or change.role].append(change)
        self.due = set(self.pending)

    def changes(self) -> list[Change]:
        return list(chain.from_iterable(self.pending.values()))


class _Rehearsal:
    """Tries the changes on a copy of the accounts, to find a safe order. The creations come first.

    Attributes:
        stages: the grants to roles and to users, and the withdrawals from users and from roles.
    """

    def __init__(self, current: Accounts, target: Accounts, changes: Sequence[Change]) -> None:
        self.done = [change for change in changes if change.action == "create"]
        grants = [change for change in changes if change.action == "grant"]
        withdrawals = changes[len(self.done) + len(grants) :]
        self.stages = (
            _Stage(grants, is_of_users=False),
            _Stage(grants, is_of_users=True),
            _Stage(withdrawals, is_of_users=True),
            _Stage(withdrawals, is_of_users=False),
        )
        self._state = current.copy()
        for change in self.done:
            self._state.apply(change)
        self._target = target
        borders = number_borders(current, target)
        self._has = Rights(self._state, borders)
        self._should_have = Rights(target, borders)
        self._shrinking = {change.role for change in withdrawals if change.keys}
        # The users of each role, and the roles of each user, before or after the changes.
        self._holders: dict[str, set[str]] = defaultdict(set)
        self._roles: dict[str, set[str]] = defaultdict(set)
        for user, roles in chain(current.users.items(), target.users.items()):
            self._roles[user] |= roles
            for role in roles:
                self._holders[role].add(user)

    def attempt(self, stage: _Stage) -> bool:
        """Make the changes of a stage that are safe at their turn. Return whether there were any."""
        count = len(self.done)
        for name in sorted(stage.due & stage.pending.keys()):
            changes = stage.pending[name]
            is_grant = changes[0].action == "grant"
            unsafe = self._unsafe_grants(changes) if is_grant else self._unsafe_withdrawals(changes)
            safe = [change for change in changes if change not in unsafe]
            for change in safe:
                self._state.apply(change)
            self.done += safe
            stage.pending[name] = [change for change in changes if change in unsafe]
            if not unsafe:
                del stage.pending[name]
            if not is_grant:  # the next role's check must see that these rights are gone
                self._forget(safe)
        stage.due.clear()
        users = self._forget(self.done[count:])
        roles = {role for user in users for role in self._roles[user]}
        for other in self.stages:
            other.due |= users if other.is_of_users else roles
        return len(self.done) > count

    def _forget(self, changes: Sequence[Change]) -> set[str]:
        """Drop the cached rights that some changes have outdated. Return the users that they affect."""
        users = {change.user for change in changes if change.user}
        for role in {change.role for change in changes if change.keys}:
            self._has.cached_roles.pop(role, None)
            users |= self._holders[role]
        for user in users:
            self._has.cached_users.pop(user, None)
        return users

    def _unsafe_grants(self, grants: Sequence[Change]) -> set[Change]:
        """Return those grants to one user or role that give a user what it neither has nor should have."""
        _, user, role, *_ = grants[0]
        if user:
            users = [user] if any(grant.role in self._shrinking for grant in grants) else []
        else:
            users = [user for user in self._users_of(role) if role not in self._target.users.get(user, ())]
        forbidden = 0
        for user in users:
            forbidden |= ~(self._has.of_user(user).once | self._should_have.of_user(user).once)
        return {grant for grant in grants if forbidden and self._bits(grant) & forbidden}

    def _unsafe_withdrawals(self, withdrawals: Sequence[Change]) -> set[Change]:
        """Return those withdrawals from one user or role that take what a user should have."""
        _, user, role, *_ = withdrawals[0]
        needed = 0
        if user:
            needed = self._should_have.of_user(user).once
            for kept in self._target.users.get(user, frozenset()) & self._state.users[user]:
                needed &= ~self._has.of_role(kept)
        else:
            for user in self._users_of(role):
                needed |= self._should_have.of_user(user).once & ~self._has.of_user(user).twice
            for keys, rights in self._state.roles[role].items():
                needed &= ~self._has.of_permission(keys, rights & self._target.roles[role].get(keys, 0))
        # Several withdrawals can cover the same needed right. Only the last of them removes it, so only that
        # one is unsafe.
        taken = [needed and self._bits(withdrawal) & needed for withdrawal in withdrawals]
        later = list(accumulate(reversed(taken[1:]), or_, initial=0))
        unsafe = set()
        for withdrawal, bits in zip(withdrawals, taken, strict=True):
            if bits & needed & ~later.pop():
                unsafe.add(withdrawal)
                needed &= ~bits
        return unsafe

    def _users_of(self, role: str) -> list[str]:
        return [user for user in self._holders[role] if role in self._state.users.get(user, ())]

    def _bits(self, change: Change) -> int:
        if change.keys is None:
            return self._has.of_role(change.role)
        return self._has.of_permission(change.keys, change.rights)

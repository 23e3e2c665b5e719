"""Plans `auth apply`: finds the changes, validates them, and puts them in a safe order.

A change is safe if it takes no right from a user that has it in the target, and gives none that the user
lacks there. Granting before revoking achieves the first. For the second, a grant sometimes has to wait: a
user that leaves a role must not get the role's new permission, nor one that joins it the old.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from etcdpy.commands.ctl.access.accounts import ALL_KEYS, READ, WRITE, Accounts, Change, Keys, name_label
from etcdpy.commands.ctl.changes.problems import Problem
from etcdpy.state.auth import ROOT
from etcdpy.state.auth.ranges import KeyRanges, is_valid_range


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
    grants = [change for change in changes if change.action in ("create", "grant")]
    withdrawals = changes[len(grants) :]
    from_users = [change for change in withdrawals if change.user]
    from_roles = [change for change in withdrawals if change.keys]
    while grants := rehearsal.attempt(grants):
        rehearsal.note_waiting(grants)
        count = len(rehearsal.done)
        from_users = rehearsal.attempt(from_users)
        if len(rehearsal.done) == count:  # these cost more, because a role can have many users
            from_roles = rehearsal.attempt(from_roles)
        if len(rehearsal.done) == count:
            roles = ", ".join(map(name_label, sorted({grant.role for grant in grants})))
            user = name_label(rehearsal.harmed_user)
            raise NoSafeOrder(
                f"in any order, these changes would briefly give the user {user} too many or too few rights; "
                f"in the file, give these roles new names: {roles}"
            )
    deleted_roles = [change for change in withdrawals if not (change.user or change.keys)]
    return [*rehearsal.done, *from_users, *from_roles, *deleted_roles]


class _Rehearsal:
    """Makes changes in a copy of the accounts.

    Attributes:
        harmed_user: the user for whom the last refused change was unsafe.
    """

    def __init__(self, current: Accounts, target: Accounts, changes: Sequence[Change]) -> None:
        self.done: list[Change] = []
        self.harmed_user = ""
        self._state = current.copy()
        self._target = target
        self._shrinking = {change.role for change in changes if change.action == "revoke" and change.keys}
        self._holders: dict[str, list[str]] = defaultdict(list)
        self._leavers: dict[str, list[str]] = defaultdict(list)
        self._waiting: set[str] = set()
        for user in sorted(current.users.keys() | target.users.keys()):
            kept = target.users.get(user, frozenset())
            for role in kept.union(current.users.get(user, ())):
                self._holders[role].append(user)
                if role not in kept:
                    self._leavers[role].append(user)

    def note_waiting(self, grants: Sequence[Change]) -> None:
        """Record the grants that have to wait. A withdrawal cannot harm a user that has all of its own."""
        self._waiting = {grant.user for grant in grants if grant.user}
        for role in {grant.role for grant in grants if grant.keys}:
            self._waiting.update(self._holders[role])

    def attempt(self, changes: Sequence[Change]) -> list[Change]:
        """Make each change that is safe at its turn, and return the others."""
        return [change for change in changes if not self._attempt(change)]

    def _attempt(self, change: Change) -> bool:
        for user in self._users_at_risk(change):
            if not self._is_safe(change, user):
                self.harmed_user = user
                return False
        self._state.apply(change)
        self.done.append(change)
        return True

    def _users_at_risk(self, change: Change) -> Sequence[str]:
        if change.action == "revoke":
            users = self._holders[change.role] if change.keys else [change.user]
            return [user for user in users if user in self._waiting]
        if change.keys:
            return self._leavers[change.role]
        return [change.user] if change.action == "grant" and change.role in self._shrinking else ()

    def _is_safe(self, change: Change, user: str) -> bool:
        if change.keys and change.role not in self._state.users.get(user, ()):
            return True
        before = _rights(self._state, user)
        self._state.apply(change)
        after = _rights(self._state, user)
        self._state.apply(change._replace(action="revoke" if change.action == "grant" else "grant"))
        for ranges in zip(before, after, _rights(self._target, user), strict=True):
            unions = [KeyRanges(part) for part in ranges]
            # Rights differ from one key to the next only where a range begins or ends.
            for key in {
                edge for part in ranges for start, end in part for edge in (start, end or start + b"\0")
            }:
                had, has, should_have = (union.covers(key, b"") for union in unions)
                if had == should_have != has:
                    return False
        return True


def _rights(accounts: Accounts, user: str) -> list[list[Keys]]:
    """Return the ranges that a user may read, and those that it may write."""
    roles = accounts.users.get(user, frozenset())
    if ROOT in roles:
        return [[ALL_KEYS], [ALL_KEYS]]
    granted = [permission for role in roles for permission in accounts.roles.get(role, {}).items()]
    return [[keys for keys, rights in granted if rights & right] for right in (READ, WRITE)]

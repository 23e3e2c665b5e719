"""Finds the changes that a file asks for, and the reasons to make none of them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.commands.ctl.access.accounts import ROOT, Accounts, Change, name_label
from etcdpy.commands.ctl.changes.problems import Problem
from etcdpy.state.auth.ranges import is_valid_range

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator


def find_target(current: Accounts, file: Accounts, *, prunes: bool) -> Accounts:
    """Return the accounts that the cluster should have. The role root is built in, so a prune keeps it."""
    if not prunes:
        return Accounts(current.roles | file.roles, current.users | file.users)
    return Accounts({ROOT: {}} | file.roles if ROOT in current.roles else file.roles, file.users)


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

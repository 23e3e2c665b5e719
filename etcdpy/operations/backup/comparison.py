"""Describes how two states of a cluster differ.

`verify` compares the summary of a replay with the summary of the next base. `restore` compares the restored
`Accounts` with the newest accounts, to warn that it brings back old users and passwords.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from etcdpy.api.v2.extension import store_of
from etcdpy.proto.auth_pb2 import User
from etcdpy.proto.lease_pb2 import Lease as StoredLease
from etcdpy.proto.names import decode_name, printable_name
from etcdpy.state.mvcc.hash import run_job
from etcdpy.storage.backend import Bucket
lazy from etcdpy.server.member.state import State

NAMES_SHOWN_MAX: Final = 10
# The parts of a state that are equal on all members. Their names appear in the report of `verify`.
Summary = dict[str, object]


@dataclass(frozen=True, slots=True)
class Accounts:
    """Whether authentication is enabled, and the stored users and roles by name."""

    is_enabled: bool
    users: Mapping[bytes, bytes]
    roles: Mapping[bytes, bytes]

    @classmethod
    def of(cls, state: State) -> Accounts:
        users = state.backend.items(Bucket.AUTH_USERS)
        roles = state.backend.items(Bucket.AUTH_ROLES)
        return cls(state.auth.is_enabled, dict(users), dict(roles))


def account_changes(then: Accounts, later: Accounts) -> list[str]:
    """Return how the accounts in `then` differ from those in `later`, one phrase per kind of difference."""
    kept = {
        name: (User.FromString(then.users[name]), User.FromString(later.users[name]))
        for name in then.users.keys() & later.users.keys()
    }
    roles = then.roles.keys() & later.roles.keys()
    names_by_kind: dict[str, Iterable[bytes]] = {
        "users that were deleted later": then.users.keys() - later.users.keys(),
        "users that did not exist yet": later.users.keys() - then.users.keys(),
        "users with another password": [name for name, (a, b) in kept.items() if a.password != b.password],
        "users with other roles": [name for name, (a, b) in kept.items() if a.roles != b.roles],
        "roles that were deleted later": then.roles.keys() - later.roles.keys(),
        "roles that did not exist yet": later.roles.keys() - then.roles.keys(),
        "roles with other permissions": [name for name in roles if then.roles[name] != later.roles[name]],
    }
    changes = [f"{kind}: {_listed(sorted(names))}" for kind, names in names_by_kind.items() if names]
    if then.is_enabled != later.is_enabled:
        changes.insert(0, f"authentication was {'enabled' if then.is_enabled else 'disabled'}")
    return changes


def _listed(names: list[bytes]) -> str:
    shown = ", ".join(printable_name(decode_name(name)) for name in names[:NAMES_SHOWN_MAX])
    return shown if len(names) <= NAMES_SHOWN_MAX else f"{shown} and {len(names) - NAMES_SHOWN_MAX} more"


def summarize(state: State) -> Summary:
    """Summarize a state by reading all of it. All pending compactions must have finished."""
    store = state.store
    backend = state.backend
    return {
        "revision": store.revision,
        "compacted revision": store.compact_revision,
        "keys": run_job(store.hash_kv_job(0)).hash,
        # Lease checkpoints are omitted, because a feature gate decides whether a member stores them.
        "leases": [(key, StoredLease.FromString(lease).TTL) for key, lease in backend.items(Bucket.LEASE)],
        "users and roles": (Accounts.of(state), state.auth.revision),
        "alarms": set(state.alarms.active),
        "cluster version": state.membership.cluster_version,
        "keys of the v2 API": _v2_keys(state),
    }


def _v2_keys(state: State) -> dict[str, str]:
    keys = {}
    nodes = store_of(state).directories
    while nodes:
        node = nodes.pop()
        if node.children is None:
            keys[node.path] = node.value
        else:
            nodes += node.children.values()
    return keys

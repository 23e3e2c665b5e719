"""Reads the users and roles of each member, which the hashes do not cover.

Each request goes through the raft log, and the member that receives it answers from its own database.
"""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.foundation import threads
from etcdpy.operations.doctor.visits import NO_RESPONSE, error_text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Role
lazy from etcdpy.operations.doctor.observations import Accounts
lazy from etcdpy.operations.doctor.visits import Visit
lazy from etcdpy.state.auth.rights import rights_of

if TYPE_CHECKING:
    Facts = Iterator[tuple[str, object]]

CHANGED: Final = "they changed during the examination"
ATTEMPTS_MAX: Final = 3


def read_accounts(visits: list[Visit], timeout_s: float) -> dict[Visit, Accounts | str]:
    """Return what the members that commit writes had at one moment, or why a member has not sent it."""
    visits = [visit for visit in visits if visit.contact.write and not visit.contact.write.error]
    if len(visits) < 2:
        return {}
    deadline = time.monotonic() + timeout_s
    results: list[Accounts | str] = []
    for _ in range(ATTEMPTS_MAX):
        # The second round starts when the first has ended everywhere. So an unchanged status proves that no
        # change lies between the answers of two members.
        first = threads.map_at_once(partial(_collect, _all_facts, deadline), visits)
        second = threads.map_at_once(partial(_collect, _status_facts, deadline), visits)
        results = list(map(_if_unchanged, first, second, strict=False))
        if CHANGED not in results:
            break
    return dict(zip(visits, results, strict=True))


def _if_unchanged(accounts: Accounts | str, status: Accounts | str) -> Accounts | str:
    if isinstance(accounts, str):
        return accounts
    if isinstance(status, str):
        return status
    return accounts if status.items() <= accounts.items() else CHANGED


def _collect(facts: Callable[[Visit], Facts], deadline: float, visit: Visit) -> Accounts | str:
    accounts = {}
    try:
        for subject, value in facts(visit):
            if time.monotonic() > deadline:
                return NO_RESPONSE
            accounts[subject] = value
    except EtcdError as error:
        return CHANGED if error.text.endswith("name not found") else error_text(error)
    return accounts


def _status_facts(visit: Visit) -> Facts:
    assert visit.source is not None
    status = visit.source.call(rpcs.AUTH_STATUS, pb.AuthStatusRequest(), visit.token)
    yield "whether authentication is enabled", status.enabled
    # No request returns a password's hash, so only this number reveals a missed change of it.
    yield "the auth revision", status.authRevision


def _all_facts(visit: Visit) -> Facts:
    assert visit.source is not None
    source = visit.source
    token = visit.token
    yield from _status_facts(visit)
    for name in filter(_is_exact, source.call(rpcs.USER_LIST, pb.AuthUserListRequest(), token).users):
        user = source.call(rpcs.USER_GET, pb.AuthUserGetRequest(name=name), token)
        yield f'user "{name}"', frozenset(user.roles)
    for name in filter(_is_exact, source.call(rpcs.ROLE_LIST, pb.AuthRoleListRequest(), token).roles):
        role = source.call(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=name), token)
        yield f'role "{name}"', rights_of(Role(keyPermission=role.perm))


def _is_exact(name: str) -> bool:
    """Return False for a name that is not UTF-8, which no request can contain."""
    return "\N{REPLACEMENT CHARACTER}" not in name

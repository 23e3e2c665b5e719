"""Logins in clusters with members of etcd up to 3.5.2 and later ones: all members know each token."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest, InternalRaftRequest
from etcdpy.raft.messages import Entry, EntryType, Message, MessageType
from etcdpy.server.apply.repeated_logins import repeat_forwarded_login, repeat_login
from etcdpy.server.apply.requests import decode_entry, encode_request
from etcdpy.server.interfaces.errors import CallerDeadline
from tests.server.three_members import ThreeMembers

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.server.interfaces.proposals import Result

pytestmark = pytest.mark.land

FIRST_INDEX = 42
LOGIN = InternalAuthenticateRequest(name="ann", simple_token="word").SerializeToString()
REQUEST_ID = 77


def known_tokens(datas: Sequence[bytes], *, index_offset: int) -> dict[int, str]:
    """Return the tokens by request id of a member that adds this offset to the entry's index."""
    tokens = {}
    for index, data in enumerate(datas, FIRST_INDEX):
        request: Any = InternalRaftRequest.FromString(data)
        assert request.HasField("header"), "etcd panics without it"
        # The copies have the same id, and both of their tokens count.
        key = request.header.ID or -index
        tokens[key] = f"{request.authenticate.simple_token}.{index + index_offset}"
    return tokens


def test_members_of_all_releases_know_both_tokens() -> None:
    datas = repeat_login(encode_request("authenticate", LOGIN, REQUEST_ID, "root", 5))
    old, new = (known_tokens(datas, index_offset=offset) for offset in (0, -1))
    assert old[REQUEST_ID] in new.values()
    assert new[REQUEST_ID] in old.values()
    assert len({str(decode_entry(data)) for data in datas}) == 1, "they differ in their ids only"


def test_other_requests_are_not_repeated() -> None:
    for data in (b"", b"\xff", encode_request("put", b"\x0a\x01k", REQUEST_ID)):
        assert repeat_login(data) == [data]


def test_leader_repeats_a_forwarded_login_once() -> None:
    data = encode_request("authenticate", LOGIN, REQUEST_ID)
    message = Message(MessageType.PROP, 1, 2, entries=[Entry(0, 0, EntryType.NORMAL, data)])
    repeated = repeat_forwarded_login(message)
    assert [entry.data for entry in repeated.entries] == repeat_login(data)
    assert (repeated.type, repeated.to, repeated.from_) == (MessageType.PROP, 1, 2)
    assert repeat_forwarded_login(repeated) is repeated
    change = Message(MessageType.PROP, 1, 2, entries=[Entry(0, 0, EntryType.CONF_CHANGE, data)])
    assert repeat_forwarded_login(change) is change


@pytest.mark.patches  # the simulator puts its own disk under the member
def test_no_entry_of_a_login_is_proposed_after_its_timeout() -> None:
    cluster = ThreeMembers()
    process = cluster.processes[0]
    results: list[Result] = []
    process.member.propose("authenticate", LOGIN, results.append)
    cluster.pass_time(process.member.request_timeout_s)
    process.run_pending(process.raft_loop.tick)
    assert [type(result.error) for result in results] == [CallerDeadline]
    member: Any = process.member
    assert not member.inbox.requests

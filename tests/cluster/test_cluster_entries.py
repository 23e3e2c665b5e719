"""Log entries with unusual content from members of other releases: all members apply them or stop."""

from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import UserAddOptions
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.server.apply.requests import encode_request
from tests.support.inprocess import cluster, leader_of, put, run
from tests.support.nested_txns import nested_put
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from google.protobuf.message import Message

pytestmark = pytest.mark.release


UNKNOWN_KIND = encode_varint(20_000 << 3 | 2) + b"\0"


def commit(leader: embed.Server, *entries: bytes) -> None:
    """Propose entries without any checks, like a follower that forwards them to the leader."""
    leader.member.node.propose(list(entries))
    leader.member.wakeup.wake()


def request_ids(server: embed.Server) -> int:
    return server.member.request_ids.next()


@pytest.mark.parametrize("levels", [49, 50, 129, 5000])
def test_all_members_apply_a_deeply_nested_put(tmp_path: Path, levels: int) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path) as servers:
            leader = leader_of(servers)
            assert leader is not None
            commit(leader, encode_request("txn", nested_put(levels), request_ids(leader)))
            await wait_until(lambda: all(server.member.state.store.revision == 2 for server in servers))
            assert (await put(leader, b"next", b"")).revision == 3
            await wait_until(lambda: all(server.member.state.store.revision == 3 for server in servers))
            assert all(server.member.state.store.get(b"deep") for server in servers)

    run(scenario())


@pytest.mark.parametrize("levels", [129, 5000])
def test_alarms_and_permissions_are_checked_at_any_depth(tmp_path: Path, levels: int) -> None:
    txn = nested_put(levels)

    async def scenario() -> None:
        async with embed.member(Config.for_test(tmp_path)) as server:
            state = server.member.state

            async def is_written(username: str = "", **requests: Message) -> bool:
                """Return whether the Txn has an effect after these requests."""
                for kind, request in requests.items():
                    commit(server, encode_request(kind, request.SerializeToString(), request_ids(server)))
                await wait_until(lambda: server.member.applied_index == server.member.node.last_index)
                revision = state.auth.revision if username else 0
                commit(server, encode_request("txn", txn, request_ids(server), username, revision))
                await wait_until(lambda: server.member.applied_index == server.member.node.last_index)
                return state.store.get(b"deep") is not None

            alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE, memberID=1)
            assert not await is_written(alarm=alarm)
            alarm.action = pb.AlarmRequest.DEACTIVATE
            no_password = UserAddOptions(no_password=True)
            assert not await is_written(
                "nobody",
                alarm=alarm,
                auth_user_add=pb.AuthUserAddRequest(name="root", options=no_password),
                auth_user_grant_role=pb.AuthUserGrantRoleRequest(user="root", role="root"),
                auth_enable=pb.AuthEnableRequest(),
            )
            assert await is_written("root")

    run(scenario())


def test_undecodable_entry_stops_the_member(tmp_path: Path) -> None:
    """Previous entries of the same batch are applied exactly once, and following ones are not applied."""
    config = Config.for_test(tmp_path)

    async def scenario() -> None:
        server = await embed.start(config, Logger.silent())
        good = [
            encode_request("put", pb.PutRequest(key=key).SerializeToString(), request_ids(server))
            for key in (b"before", b"after")
        ]
        commit(server, good[0], UNKNOWN_KIND, good[1])
        position = f"index {server.member.node.last_index - 1} and term {server.member.raft_term}"
        error = await server.failed
        assert position in str(error)
        assert "add it again" in str(error)
        await server.stop()
        # After a restart the member stops at the same entry with the same state.
        server = await embed.start(config, Logger.silent())
        assert position in str(await server.failed)
        store = server.member.state.store
        assert (store.revision, store.get(b"after")) == (2, None)
        assert store.get(b"before") is not None
        await server.stop()

    run(scenario())

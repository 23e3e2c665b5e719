"""Commands that read only a member's database warn if its log has later writes."""

from etcdpy.commands.utl.unflushed import UNFLUSHED
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind
from tests.support.server import Server


def test_the_database_of_a_killed_member_gets_a_warning_until_a_start_has_completed_it(utl, tmp_path):
    server = Server(candidate_kind("etcdpy"), tmp_path / "server", ["--backend-batch-interval=1h"])
    path = server.data_directory / "member/snap/db"

    def warnings(target):
        restore = ("snapshot", "restore", "--skip-hash-check", f"--data-dir={target}")
        results = [utl.run(*command, path) for command in (("hashkv",), ("snapshot", "status"), restore)]
        assert [result.code for result in results] == [0, 0, 0]
        return [result.errors.count(UNFLUSHED) for result in results]

    with server, Client(server.endpoint) as client:
        client.call(pb.HashRequest())  # flushes the database
        client.put(b"key", b"only in the log")
        server.kill()
    assert warnings("first") == [1, 1, 1]
    with server:
        server.stop()
    assert warnings("second") == [0, 0, 0]

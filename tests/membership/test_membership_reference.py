"""Ids, JSON and store dumps compared with those of a running etcd."""

import json
import subprocess
import urllib.request
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import snap_pb2
from etcdpy.proto.raft_pb2 import Snapshot
from etcdpy.state.cluster.bootstrap import new_cluster
from etcdpy.state.cluster.ids import format_id
from etcdpy.state.cluster.member import decode_members, encode_members
from etcdpy.state.cluster.urls import parse_initial_cluster
from etcdpy.state.cluster.v2_format import dump_store, load_store
from tests.support.programs import clean_environment, reference_program
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.state.cluster.member import MemberRecord
    from tests.support.programs import Kind

pytestmark = pytest.mark.land

TOKEN = "token of this test"


@pytest.fixture(scope="module")
def server(reference: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """An etcd with a learner, a removed member, and a raft snapshot after every few entries."""
    flags = [f"--initial-cluster-token={TOKEN}", "--snapshot-count=2"]
    with Server(reference, tmp_path_factory.mktemp("golden"), flags) as running:
        run_etcdctl(running, "member", "add", "removed", "--learner", "--peer-urls=http://127.0.0.1:1")
        learners = [member for member in fetch_members(running) if member.is_learner]
        run_etcdctl(running, "member", "remove", format_id(learners[0].id))
        urls = "--peer-urls=http://127.0.0.1:3,http://127.0.0.1:2"
        run_etcdctl(running, "member", "add", "learner", "--learner", urls)
        for number in range(6):
            run_etcdctl(running, "put", f"key{number}", "<&>")
        yield running


def run_etcdctl(server: Server, *arguments: str) -> str:
    done = subprocess.run(
        [reference_program("etcdctl"), f"--endpoints={server.endpoint}", *arguments],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=30,
        check=True,
    )
    return done.stdout


def fetch(server: Server) -> tuple[bytes, str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.peer_port}/members", timeout=60) as answer:
        return answer.read(), answer.headers["X-Etcd-Cluster-ID"]


def fetch_members(server: Server) -> list[MemberRecord]:
    return decode_members(fetch(server)[0])


def newest_dump(server: Server) -> bytes:
    directory: Path = server.data_directory / "member" / "snap"
    newest = max(directory.glob("*.snap"), key=lambda path: path.name)
    return Snapshot.FromString(snap_pb2.snapshot.FromString(newest.read_bytes()).data).data


def test_ids_are_equal(server: Server) -> None:
    text = f"default=http://127.0.0.1:{server.peer_port}"
    cluster = new_cluster(parse_initial_cluster(text), TOKEN, "default")
    log = [json.loads(line) for line in server.log_path.read_text().splitlines() if line.startswith("{")]
    started = next(line for line in log if line["msg"] == "starting local member")
    assert format_id(cluster.local.id) == started["local-member-id"]
    assert format_id(cluster.id) == started["cluster-id"]


def test_array_of_members_has_the_same_bytes(server: Server) -> None:
    body, cluster = fetch(server)
    members = decode_members(body)
    assert len(members) == 2
    assert encode_members(members) + b"\n" == body
    assert int(cluster, 16)


def test_store_dump_of_etcd_is_decoded(server: Server) -> None:
    state = load_store(newest_dump(server))
    assert sorted(state.members) == [member.id for member in fetch_members(server)]
    assert state.members == {member.id: member for member in fetch_members(server)}
    assert len(state.removed) == 1
    assert str(state.version) == "3.7.0"
    assert load_store(dump_store(state)) == state


def shape(node: dict[str, object]) -> object:
    """Return a tree without its indexes, which depend on the store's history."""
    children = node["Children"]
    assert children is None or isinstance(children, dict)
    shapes = None if children is None else {name: shape(child) for name, child in children.items()}
    return node["Path"], node["Value"], node["ExpireTime"], shapes


def test_our_store_dump_has_the_same_tree(server: Server) -> None:
    theirs = json.loads(newest_dump(server))
    ours = json.loads(dump_store(load_store(newest_dump(server))))
    assert shape(ours["Root"]) == shape(theirs["Root"])
    assert ours["CurrentVersion"] == theirs["CurrentVersion"]

"""`etcdpyutl migrate`: upgrades, downgrades, and the conditions that prevent a downgrade."""

import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.utl.main import main
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto import raft_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, Bucket
from tests.support.client import Client

if TYPE_CHECKING:
    from pathlib import Path

    from .conftest import StoppedServer

pytestmark = pytest.mark.release


def stored_version(directory: Path) -> bytes | None:
    backend = Backend.open(resolve_layout(str(directory), "").backend)
    try:
        return backend.get(Bucket.META, b"storageVersion")
    finally:
        backend.abandon()


def test_upgrade_and_downgrade(
    etcdpy_server: StoppedServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "data"
    shutil.copytree(etcdpy_server.server.data_directory, directory)

    def migrate(*more: str) -> tuple[int, str]:
        code = main(["migrate", f"--data-dir={directory}", *more])
        return code, capsys.readouterr().err

    code, text = migrate("--target-version=3.7")
    assert (code, stored_version(directory)) == (0, None)
    assert "storage version up-to-date" in text, "it follows the cluster version"
    code, text = migrate("--target-version=3.5")
    assert (code, stored_version(directory)) == (0, b"3.5.0")
    assert text.count("updated storage version") == 2
    code, text = migrate("--target-version=3.8")
    assert (code, stored_version(directory)) == (1, b"3.5.0")
    assert text == 'Error: cannot create migration plan: version "3.8.0" is not supported\n'
    code, text = migrate("--target-version=3.8", "--force")
    assert (code, stored_version(directory)) == (0, b"3.8.0")
    assert "forcefully set storage version" in text


def test_downgrade_is_refused_if_the_log_has_newer_entries(
    etcdpy_server: StoppedServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """etcd has an entry for tests of downgrades that requires a certain version."""
    directory = tmp_path / "data"
    shutil.copytree(etcdpy_server.server.data_directory, directory)
    layout = resolve_layout(str(directory), "")
    member = read_member(layout)
    last = member.entries[-1]
    request = InternalRaftRequest(downgrade_version_test=pb.DowngradeVersionTestRequest(ver="3.6.0"))
    entry = raft_pb2.Entry(Term=last.Term, Index=last.Index + 1, Data=request.SerializeToString())
    metadata = None if member.snapshot is None else member.snapshot.metadata
    mark = wal.SnapshotRecord() if metadata is None else wal.SnapshotRecord(metadata.index, metadata.term)
    log, _ = wal.Log.open(layout.wal_dir, mark)
    state = member.hard_state
    hard_state = raft_pb2.HardState(term=state.term, vote=state.vote, commit=state.commit)
    log.append([(entry.Index, entry.SerializeToString())], hard_state.SerializeToString(), sync=True)
    log.close()
    arguments = ["migrate", f"--data-dir={directory}", "--target-version=3.5"]
    assert main(arguments) == 1
    assert "cannot downgrade storage, WAL contains newer entries" in capsys.readouterr().err
    assert main([*arguments, "--force"]) == 0
    assert stored_version(directory) == b"3.5.0"


@pytest.mark.parametrize(
    ("arguments", "code", "complaint"),
    [
        (["--target-version=3.6"], 1, 'required flag(s) "data-dir" not set'),
        (["--data-dir=/nolayout"], 1, 'required flag(s) "target-version" not set'),
        (
            ["--data-dir=/nolayout", "--target-version=3"],
            128,
            'wrong target version format, expected "X.Y", got "3"',
        ),
        (
            ["--data-dir=/nolayout", "--target-version=3.4"],
            128,
            'target version "3.4" not supported. Minimal "3.5"',
        ),
        (
            ["--data-dir=/nolayout", "--target-version=3.6"],
            1,
            "stat /nolayout/member/snap/db: no such file or direct",
        ),
    ],
)
def test_invalid_arguments_are_refused(
    arguments: list[str], code: int, complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["migrate", *arguments]) == code
    assert complaint in capsys.readouterr().err


def test_running_member_is_not_changed(
    etcdpy_server: StoppedServer, capsys: pytest.CaptureFixture[str]
) -> None:
    """The next start of the member sets the storage version to the cluster version again."""
    server = etcdpy_server.server
    arguments = ["migrate", f"--data-dir={server.data_directory}"]
    assert main([*arguments, "--target-version=3.5"]) == 0
    with server:
        assert main([*arguments, "--target-version=3.6", "--timeout=100ms"]) == 1
        assert "in use by another process" in capsys.readouterr().err
        with Client(server.endpoint) as client:
            client.ask(pb.StatusRequest(), pb.StatusResponse)
        server.stop()
    assert main([*arguments, "--target-version=3.7"]) == 0
    assert "storage version up-to-date" in capsys.readouterr().err

"""Watchers that run through a restore get an error, whether the revision rises or falls.

etcdctl and etcd's gRPC proxy stand for all programs that use Go's client.
"""

import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client
from etcdpy.client.errors import CompactedError
from etcdpy.operations.offline import revision_bump
from tests.operations.backup.drill import wait_until_archived
from tests.support.programs import clean_environment, reference_program
from tests.support.proxies import GrpcProxy
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.commands.utl.conftest import Utl
    from tests.support.programs import Kind

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]
WAIT_S = 120
LOST_WRITES = 3


@contextmanager
def running_etcdctl(endpoint: str, output: Path) -> Iterator[None]:
    """Watch `key`. etcdctl always requires a leader for that."""
    command = [reference_program("etcdctl"), f"--endpoints={endpoint}", "watch", "key"]
    with (
        output.open("w") as file,
        subprocess.Popen(command, stdout=file, stderr=file, env=clean_environment()) as process,
    ):
        try:
            yield
        finally:
            process.kill()


def wait_for_text(client: Client, outputs: Sequence[Path], text: str) -> None:
    """Write until each watcher has printed a text."""

    def has_text() -> bool:
        client.put("key", "written")
        return all(text in output.read_text() for output in outputs)

    eventually(has_text, WAIT_S)


@contextmanager
def stopped_under_watchers(server: Server, proxy: GrpcProxy) -> Iterator[None]:
    """Stop the server during the block. Then check that each watcher gets an error."""
    with ExitStack() as stack:
        endpoints = (server.endpoint, proxy.endpoint, proxy.endpoint)
        outputs = [server.directory / f"watcher-{number}" for number in range(len(endpoints))]
        for endpoint, output in zip(endpoints, outputs, strict=True):
            stack.enter_context(running_etcdctl(endpoint, output))
        clients = [stack.enter_context(Client(endpoint, timeout=WAIT_S)) for endpoint in endpoints[:2]]
        watches = [stack.enter_context(client.watch("key")) for client in clients]
        wait_for_text(clients[0], outputs, "written")
        server.stop()
        yield
        server.start()
        eventually(lambda: "required revision has been compacted" in outputs[0].read_text(), WAIT_S)
        # If the proxy has noticed the outage, it has already ended these watches for the lost leader.
        eventually(lambda: all("watch was canceled" in output.read_text() for output in outputs), WAIT_S)
        for watch in watches:
            with pytest.raises(CompactedError):
                list(watch)


def test_each_kind_of_restore_ends_all_watches(
    candidate: Kind, utl: Utl, monkeypatch: pytest.MonkeyPatch
) -> None:
    (utl.directory / "archive").mkdir()
    url = (utl.directory / "archive").as_uri()
    server = Server(candidate, utl.directory, [f"--backup-url={url}"])
    data = server.data_directory
    peer = f"http://127.0.0.1:{server.peer_port}"
    flags = (
        f"--data-dir={data}",
        f"--initial-cluster=default={peer}",
        f"--initial-advertise-peer-urls={peer}",
    )
    with server, GrpcProxy(candidate, utl.directory / "proxy", [server.endpoint]) as proxy:
        with Client(server.endpoint, timeout=WAIT_S) as client:
            wait_until_archived(url, client.put("key", "saved").header.revision)
            client.save_snapshot(utl.directory / "file")
        (timeline,) = (path.parent.name for path in utl.directory.glob("archive/*/base"))
        server.flags = ()
        monkeypatch.setattr(revision_bump, "_clock_ms", lambda: 50_000_000)
        with stopped_under_watchers(server, proxy):
            utl.run_ok("recover", data, f"--data-dir={data}", "--in-place")
        with stopped_under_watchers(server, proxy):
            utl.run_ok("recover", f"--data-dir={data}", "--in-place", "--go-back=previous")
        with stopped_under_watchers(server, proxy):
            utl.run_ok("salvage", data.rename(utl.directory / "damaged"), *flags)
        with Client(server.endpoint, timeout=WAIT_S) as client:
            client.save_snapshot(utl.directory / "latest")
            for _ in range(LOST_WRITES):
                client.put("other", "lost")
        # The first of these lowers the revision by a few writes, and the last in a new cycle of the bump.
        for clock_ms, command in (
            (0, ("snapshot", "restore", "latest", "--bump-revision=0")),
            (0, ("backup", "restore", url, f"--timeline={timeline}")),
            (90_000_000, ("snapshot", "restore", "file")),
            (110_000_000, ("snapshot", "restore", "file")),
        ):
            monkeypatch.setattr(revision_bump, "_clock_ms", lambda now_ms=clock_ms: now_ms)
            with stopped_under_watchers(server, proxy):
                shutil.rmtree(data)
                utl.run_ok(*command, *flags)


def test_the_proxy_of_etcd_keeps_its_watch_for_a_lost_leader(
    candidate: Kind, reference: Kind, tmp_path: Path
) -> None:
    output = tmp_path / "watcher"
    with (
        Server(candidate, tmp_path / "server") as server,
        GrpcProxy(reference, tmp_path / "proxy", [server.endpoint]) as proxy,
        Client(server.endpoint, timeout=WAIT_S) as client,
        running_etcdctl(proxy.endpoint, output),
    ):
        wait_for_text(client, [output], "written")
        # The proxy's own watch is older, so a cancellation of it would come before these.
        for _ in range(2):
            with pytest.raises(CompactedError), client.watch("key", start_revision=10**9) as watch:
                list(watch)
        client.put("key", "later")
        eventually(lambda: "later" in output.read_text())

"""`etcdpyutl import` and `export` convert the v2 store, too."""

from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import built_kind
from tests.support.server import Server
from tests.support.v2_client import V2Client

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

    from .conftest import Utl

pytestmark = pytest.mark.release

HISTORY = 60


def read_v2_store(server: Server) -> list[object]:
    """Return the tree and the event history from several indexes on."""
    with server, closing(V2Client(server.endpoint)) as client:
        found: list[object] = [client.keys("GET", "/", recursive="true").body]
        for index in range(3, HISTORY, 7):
            wait = client.wait("/", recursive="true", waitIndex=str(index))
            with closing(wait):
                assert wait.read_event()
            found.append(wait.events)
        server.stop()
        return found


def test_v2_store_is_imported_and_exported(candidate: Kind, utl: Utl, tmp_path: Path) -> None:
    """Only etcd versions up to 3.5 have a v2 store."""
    flags = ["--enable-v2", "--snapshot-count=30"]
    go = Server(built_kind("3.5"), tmp_path / "go", flags)
    with go, closing(V2Client(go.endpoint)) as client:
        for number in range(HISTORY):
            client.keys("PUT", f"/dir/{number % 7}", value=str(number), ttl="5000" if number % 3 else "")
        client.keys("DELETE", "/dir/3")
        client.keys("POST", "/queue", value="x")
        go.stop()
    expected = read_v2_store(go)

    ours, back = Server(candidate, tmp_path / "ours", flags), Server(go.kind, tmp_path / "back", flags)
    for server in (ours, back):
        server.client_port, server.peer_port = go.client_port, go.peer_port
    utl.run_ok("import", f"--from={go.data_directory}", f"--data-dir={ours.data_directory}")
    found = read_v2_store(ours)
    assert found == expected
    export = ("export", f"--from={ours.data_directory}")
    utl.run_ok(*export, f"--data-dir={back.data_directory}", "--target-version=3.5")
    assert read_v2_store(back) == found
    refused = utl.run(*export, f"--data-dir={tmp_path / 'x'}")
    assert refused.code != 0
    assert "the v2 store has keys" in refused.errors

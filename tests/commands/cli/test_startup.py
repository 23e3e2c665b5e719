"""Members that fail to start, compared with etcd: exit code and last error in the log."""

import json
import resource
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.version import ETCD_VERSION
from etcdpy.state.cluster.version import Version
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.testing.cluster import MemberFailed
from etcdpy.testing.ports import free_ports
from tests.support.client import Client
from tests.support.programs import clean_environment, with_limit
from tests.support.scrape import fetch
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.support.programs import Kind

    # Called with the working directory and the peer URL of the member.
    Prepare = Callable[[Path, str], object]

pytestmark = pytest.mark.land


SECONDS_MAX = 40.0
UNREACHABLE = "http://127.0.0.1:1"


def run_member(
    kind: Kind, directory: Path, arguments: list[str], prepare: Prepare, limit: int = 0
) -> tuple[int, str, object]:
    """Run a member that fails to start. Return exit code, message and error of its last error line."""
    directory.mkdir(parents=True)
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    prepare(directory, peer)
    flags = [
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        *(argument.replace("PEER", peer) for argument in arguments),
    ]
    if not any("--initial-cluster=" in argument for argument in arguments):
        flags.append(f"--initial-cluster=default={peer}")

    done = subprocess.run(
        [*(with_limit("RLIMIT_NOFILE", limit) if limit else ()), *kind.command, *flags],
        cwd=directory,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    lines = [json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")]
    errors = [line for line in lines if line["level"] in ("fatal", "panic", "error")]
    assert errors, f"exit code {done.returncode}, and {done.stderr!r}"
    last = errors[-1]
    return done.returncode, last["msg"], last.get("error")


def nothing(directory: Path, peer: str) -> None:
    pass


def member_and_proxy(directory: Path, peer: str) -> None:
    for name in ("member", "proxy"):
        (directory / "default.etcd" / name).mkdir(parents=True, mode=0o700)


def run_members(
    kinds: tuple[Kind, Kind],
    directory: Path,
    arguments: list[str],
    prepare: Prepare = nothing,
    limit: int = 0,
) -> list[tuple[int, str, object]]:
    with ThreadPoolExecutor(2) as pool:
        return list(
            pool.map(lambda kind: run_member(kind, directory / kind.name, arguments, prepare, limit), kinds)
        )


EXISTING = "--initial-cluster-state=existing"
# Only exit code and error are compared; the message may differ.
REFUSED: dict[str, tuple[list[str], Prepare]] = {
    "unreachable cluster": ([EXISTING, f"--initial-cluster=default=PEER,b={UNREACHABLE}"], nothing),
    "no other member": ([EXISTING], nothing),
    "missing name": (["--initial-cluster=x=PEER"], nothing),
    "other URL": ([f"--initial-cluster=default={UNREACHABLE}"], nothing),
    "duplicate URL": (["--initial-cluster=default=PEER,b=PEER"], nothing),
    "data directory cannot be created": (["--data-dir=/proc/nothing"], nothing),
}


@pytest.mark.release
@pytest.mark.parametrize("name", REFUSED)
def test_error_is_that_of_etcd(reference: Kind, candidate: Kind, tmp_path: Path, name: str) -> None:
    arguments, prepare = REFUSED[name]
    theirs, ours = run_members((reference, candidate), tmp_path, arguments, prepare)
    assert without_port(ours[0], ours[2]) == without_port(theirs[0], theirs[2])


def without_port(code: int, error: object) -> tuple[int, str]:
    """Remove the ports from the error, which differ between the members."""
    words = [word.partition("127.0.0.1:")[0] for word in str(error).split()]
    return code, " ".join(words)


@pytest.mark.release
def test_low_limit_of_file_descriptors_is_refused(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    for number, limit in enumerate((140, 150)):
        kinds = (reference, candidate)
        theirs, ours = run_members(kinds, tmp_path / str(number), [], nothing, limit)
        assert (
            ours == theirs == (1, "file descriptor limit of etcd process is too low; please set higher", None)
        )


@pytest.mark.release
def test_data_directory_of_a_proxy_is_refused(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    theirs, ours = run_members((reference, candidate), tmp_path, [], member_and_proxy)
    text = "invalid datadir; both member and proxy directories exist"
    assert theirs == (1, text, None)
    assert ours == (1, "failed to start etcd", text)


class OldMember(BaseHTTPRequestHandler):
    """A member of the cluster with a version that is too old."""

    joining = ""
    own = ""

    def do_GET(self) -> None:
        members = [
            {"id": 1, "name": "b", "peerURLs": [self.own], "clientURLs": []},
            {"id": 2, "name": "default", "peerURLs": [self.joining], "clientURLs": []},
        ]
        versions = {"etcdserver": "2.0.0", "etcdcluster": "2.0.0"}
        body = json.dumps(members if self.path == "/members" else versions).encode()
        self.send_response(200)
        self.send_header("X-Etcd-Cluster-ID", "abc")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@pytest.fixture
def old_member() -> Iterator[str]:
    server = HTTPServer(("127.0.0.1", 0), OldMember)
    Thread(target=server.serve_forever, daemon=True).start()
    OldMember.own = f"http://127.0.0.1:{server.server_port}"
    yield OldMember.own
    server.shutdown()
    server.server_close()


@pytest.mark.release
def test_joining_an_old_cluster_is_refused(
    reference: Kind, candidate: Kind, tmp_path: Path, old_member: str
) -> None:
    def set_peer_url(_: Path, peer: str) -> None:
        OldMember.joining = peer

    arguments = [EXISTING, f"--initial-cluster=default=PEER,b={old_member}"]
    for kind in (reference, candidate):
        code, _, error = run_member(kind, tmp_path / kind.name, arguments, set_peer_url)
        assert (code, error) == (1, "incompatible with current running cluster")


def test_soft_limit_of_file_descriptors_is_raised(candidate: Kind, tmp_path: Path) -> None:
    """Go programs do the same. The usual soft limit of 1024 would also limit the number of connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(1024, hard), hard))
    try:
        with Server(candidate, tmp_path) as server, Client(server.endpoint) as client:
            client.put(b"k")
            line = next(
                line for line in limits_of(server.pid).splitlines() if line.startswith("Max open files")
            )
            assert line.split()[3] == line.split()[4] == str(hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def limits_of(pid: int) -> str:
    with open(f"/proc/{pid}/limits") as file:
        return file.read()


@pytest.mark.release
def test_member_older_than_the_cluster_version_is_refused(candidate: Kind, tmp_path: Path) -> None:
    """The text is that of etcd's panic."""
    server = Server(candidate, tmp_path)
    with server, Client(server.endpoint) as client:
        own = Version.parse(ETCD_VERSION).without_patch
        later = Version(own.major, own.minor + 1)
        eventually(lambda: own.short in fetch(server.endpoint, "/version").text.partition("etcdcluster")[2])
        client.put(b"k")
        server.stop()
        path = server.data_directory / "member" / "snap" / "db"
        for version, starts in ((later, False), (own, True)):
            backend = Backend.open(path)
            backend.put(Bucket.CLUSTER, b"clusterVersion", str(version).encode())
            backend.close()
            if starts:
                server.start()
            else:
                text = "invalid downgrade; server version is lower than determined cluster version"
                with pytest.raises(MemberFailed, match=text):
                    server.start()
        assert client.range(b"k").count == 1

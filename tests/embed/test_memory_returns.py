"""Clients that have left hold no memory in a member, even if its garbage collector never runs.

A member collects rarely, and a reference cycle can hold OpenSSL's buffers, which the collector cannot count.
"""

import json
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.api.rpc.listening import run_on
from tests.embed import visits
from tests.embed.visits import AUTH, KV, LEASE, Target
from tests.support.pki import Authority
from tests.support.tiers import sized
from tests.support.waiting import SECONDS_MAX, eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land


# What a member keeps, up to a limit: the raft log, the v2 history, tokens, hashes, parsed headers and the
# trail of digests.
KEPT = {"Entry", "Event", "NodeView", "AuthInfo", "CompactionHash", "Route", "_OtherDigests"}
# Pools and timers hold a few objects. A round has about 100 connections and 200 calls for each member, and
# the long form has enough rounds to show a leak in a single one of them.
SLACK_OBJECTS = 40
# Each batch of the backend that is being flushed has an overlay and three lists for each bucket.
SLACK = {"Overlay": 100, "list": 300}
# Inside of uvloop's TLS, which the peer port uses. It is sometimes left when the other side disappears.
UVLOOP_CYCLES = {"SSLProtocol -> _SSLProtocolTransport", "_SSLProtocolTransport -> SSLProtocol"}


class ProbedMember:
    """A member of a cluster of two. The first serves everything with TLS; the second is audited."""

    def __init__(self, authority: Authority, peer_url: str, peer_urls: list[str]) -> None:
        scheme = peer_url.partition(":")[0]
        client_url, metrics_url = (f"{scheme}://127.0.0.1:{port}" for port in free_ports(2))
        stranger = Authority(authority.directory / "other").client()
        refused = [authority.trust(one) for one in (None, stranger, authority.server())]
        own = authority.member(scheme)
        self.target = Target(client_url, metrics_url, peer_url, authority, authority.client(""), refused)
        self._log = authority.directory / f"{scheme}.log"
        demanding = (f"--trusted-ca-file={authority.ca}", "--client-cert-auth", *authority.peer_flags(own))
        dialing = (flag for flag in authority.peer_flags(own) if flag != "--peer-client-cert-auth")
        audited = (f"--audit-log-path={authority.directory / 'audit.log'}", "--audit-log-level=all")
        flags = [
            f"--name={scheme}",
            f"--data-dir={authority.directory / scheme}",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-metrics-urls={metrics_url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            "--initial-cluster=" + ",".join(f"{url.partition(':')[0]}={url}" for url in peer_urls),
            f"--log-outputs={self._log}",
            *own.server_flags,
            *(demanding if scheme == "https" else dialing),
            *(audited if scheme == "http" else ()),
            *("--enable-v2", "--unsafe-no-fsync", "--bcrypt-cost=4"),
        ]
        program = [sys.executable, "-P", str(Path(__file__).with_name("probed_member.py")), *flags]
        self.process = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.cycles: set[str] = set()

    def is_ready(self) -> bool:
        assert self.process.poll() is None, self._log.read_text()
        return self._log.exists() and "ready to serve client requests" in self._log.read_text()

    def count_objects(self) -> Counter[str]:
        """Return the live objects by type, and add the cycles in the garbage to `cycles`."""
        print(file=self.process.stdin, flush=True)
        report = json.loads(self.process.stdout.readline())
        self.cycles.update(report["cycles"])
        return Counter(report["objects"])

    def set_baseline(self) -> None:
        self._baseline = self.count_objects()
        self.cycles.clear()

    def growth(self) -> dict[str, int]:
        """Return the types that have gained more than a few objects since `set_baseline`."""
        added = self.count_objects() - self._baseline
        return {
            name: added[name] for name in added.keys() - KEPT if added[name] > SLACK.get(name, SLACK_OBJECTS)
        }


@pytest.fixture
def members(tmp_path: Path) -> Iterator[list[ProbedMember]]:
    authority = Authority(tmp_path)
    urls = [
        f"{scheme}://127.0.0.1:{port}" for scheme, port in zip(("https", "http"), free_ports(2), strict=True)
    ]
    with ExitStack() as stack:
        started = []
        for url in urls:
            started.append(ProbedMember(authority, url, urls))
            stack.enter_context(started[-1].process)
            stack.callback(started[-1].process.kill)
        eventually(lambda: all(member.is_ready() for member in started))
        yield started


async def fill(target: Target) -> None:
    peer = await target.grpc()
    for number in range(10):
        await target.call(peer, KV + "Put", pb.PutRequest(key=b"large/%d" % number, value=bytes(12_000)))
    await target.call(peer, LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=3600))
    await target.call(peer, AUTH + "UserAdd", pb.AuthUserAddRequest(name="root", password=visits.PASSWORD))
    await target.call(peer, AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))


async def set_auth(targets: list[Target], *, is_enabled: bool) -> None:
    first, token = targets[0], ""
    peer = await first.grpc()
    await first.call(peer, AUTH + ("AuthEnable" if is_enabled else "AuthDisable"), pb.AuthEnableRequest())
    if is_enabled:
        login = pb.AuthenticateRequest(name="root", password=visits.PASSWORD)
        token = pb.AuthenticateResponse.FromString(await first.call(peer, AUTH + "Authenticate", login)).token
    for target in targets:
        target.token = token
        await (await target.grpc()).call(KV + "Range", b"\n\1k")  # waits until the member has applied that


async def visit(targets: list[Target]) -> None:
    for target in targets:
        for one in visits.VISITS + (visits.TLS_VISITS if target.is_secure else ()):
            await one(target)
        if target.token:
            await visits.logins(target)


def lose_peer(lost: ProbedMember, survivor: ProbedMember) -> None:
    """Let the survivor lose its streams, and fail to open new ones."""
    lost.process.kill()
    lost.process.wait()
    with socket.create_server(("127.0.0.1", int(lost.target.peer_url.rpartition(":")[2]))) as listener:
        listener.settimeout(SECONDS_MAX)
        for _ in range(4):
            listener.accept()[0].close()
    survivor.count_objects()


def test_ended_connections_and_calls_leave_no_cycles_and_no_objects(members: list[ProbedMember]) -> None:
    targets = [member.target for member in members]
    run_on("uvloop", lambda: fill(targets[0]))
    run_on("uvloop", lambda: set_auth(targets, is_enabled=True))
    run_on("uvloop", lambda: visit(targets))  # imports modules and fills caches
    for member in members:
        member.set_baseline()

    run_on("uvloop", lambda: visit(targets))
    run_on("uvloop", lambda: set_auth(targets, is_enabled=False))
    for _ in range(sized(1, 60)):
        run_on("uvloop", lambda: visit(targets))

    eventually(lambda: [member.growth() for member in members] == [{}, {}])
    lose_peer(*members)
    cycles = sorted({cycle for member in members for cycle in member.cycles} - UVLOOP_CYCLES)
    assert not cycles, "\n".join(cycles)

"""TLS of the peer port: client and server certificates, allowed names, revocation, and changed files."""

import asyncio
import re
import socket
import ssl
import sys
from typing import TYPE_CHECKING, Any

import pytest
import uvloop

from etcdpy.api.peer.tls import PeerTls, Resolver
from etcdpy.config.settings import Config
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.tls.settings import BadTls
from etcdpy.server.process.exception_handler import ExceptionHandler
from tests.api.peer.tls_port import FakeLog, can_connect, serving
from tests.support.pki import Authority, Identity

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from pathlib import Path

pytestmark = pytest.mark.land


LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
DEADLINE_S = 60


@pytest.fixture(params=LOOPS)
def run(request: pytest.FixtureRequest) -> Callable[[Coroutine[Any, Any, None]], None]:
    """Run a test on each loop."""

    def on_loop(main: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=LOOPS[request.param]) as runner:
            runner.run(asyncio.wait_for(main, DEADLINE_S))

    return on_loop


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="module")
def identity(authority: Authority) -> Identity:
    return authority.member()


class FakeResolver:
    """Resolves the given names. Underscores stand for dots."""

    def __init__(self, **addresses: str) -> None:
        self._addresses = {name.replace("_", "."): address for name, address in addresses.items()}

    async def addresses(self, name: str) -> list[str]:
        return [self._addresses[name]] if name in self._addresses else []

    async def names(self, address: str) -> list[str]:
        return [name for name, at in self._addresses.items() if at == address]


def create_tls(
    authority: Authority, identity: Identity, log: FakeLog | None = None, **settings: Any
) -> PeerTls:
    resolver: Any = settings.pop("resolver", None) or FakeResolver()
    files: dict[str, Any] = {
        "peer_cert_file": str(identity.cert),
        "peer_key_file": str(identity.key),
        "peer_trusted_ca_file": str(authority.ca),
        "peer_client_cert_auth": True,
    }
    logger: Any = log or FakeLog()
    return PeerTls(Config(**files | settings), logger, resolver)


def test_only_members_can_connect(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, identity: Identity, tmp_path: Path
) -> None:
    async def main() -> None:
        log = FakeLog()
        ours = create_tls(authority, identity, log)
        other = Authority(tmp_path / "other")
        async with serving(ours) as port:
            assert await can_connect(port, ours)
            assert await can_connect(port, ours, "localhost")
            assert not await can_connect(port, authority.trust())
            stranger = other.member()
            assert not await can_connect(port, authority.trust(stranger))
            assert log.contains("rejected connection on peer endpoint")
            # A client refuses a server of another authority, too.
            assert not await can_connect(port, create_tls(other, stranger))

    run(main())


def test_separate_client_certificate_is_used_for_outgoing_connections(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority
) -> None:
    async def main() -> None:
        server, client = authority.server("only-server"), authority.client("only-client")
        alone = create_tls(authority, server)
        both = create_tls(
            authority, server, peer_client_cert_file=str(client.cert), peer_client_key_file=str(client.key)
        )
        async with serving(both) as port:
            assert await can_connect(port, both)
            # A server certificate is not accepted from a client.
            assert not await can_connect(port, alone)

    run(main())


def test_certificates_need_an_allowed_name(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority
) -> None:
    async def main() -> None:
        good = authority.member("good", ["127.0.0.1", "good.example"])
        bad = authority.member("bad", ["127.0.0.1", "bad.example"])
        for setting in (
            {"peer_cert_allowed_cn": ("good",)},
            {"peer_cert_allowed_hostname": ("good.example",)},
        ):
            strict, lenient = create_tls(authority, good, **setting), create_tls(authority, bad)
            async with serving(strict) as port:
                assert await can_connect(port, strict)
                assert not await can_connect(port, lenient)
            # The server's name is checked as well.
            async with serving(lenient) as port:
                assert await can_connect(port, lenient)
                assert not await can_connect(port, strict)

    run(main())


def test_a_refused_member_is_logged_with_its_address_and_learns_the_reason(run, authority, identity):
    async def main():
        strict_log, refused_log = FakeLog(), FakeLog()
        strict = create_tls(authority, identity, strict_log, peer_cert_allowed_cn=("member",))
        refused = create_tls(authority, authority.member("stranger"), refused_log)
        client = HttpClient(refused.client_context)
        async with serving(strict) as port:
            with pytest.raises(ssl.SSLError, match="the other side does not accept our certificate"):
                await client.request("GET", f"https://127.0.0.1:{port}", "/", seconds=DEADLINE_S)
        await client.close()
        ((message, fields),) = strict_log.lines
        assert message == "rejected connection on peer endpoint"
        assert re.fullmatch(r"127\.0\.0\.1:\d+", fields["remote_addr"])
        assert "'stranger' is not among the allowed ones (member)" in fields["error"]

    run(main())


def test_unfinished_handshakes_are_closed_at_the_end(run, authority, identity):
    async def main():
        tls = create_tls(authority, identity)
        async with serving(tls, timeout_s=3600) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            assert await can_connect(port, tls)
        assert await reader.read() == b""
        writer.close()

    run(main())


def test_a_new_handshake_replaces_the_oldest_at_the_limit(run, authority, identity, monkeypatch):
    monkeypatch.setattr("etcdpy.api.peer.tls.memory_bytes", lambda: 0)
    monkeypatch.setattr("etcdpy.api.peer.tls.HANDSHAKES_MIN", 1)

    async def main():
        tls = create_tls(authority, identity)
        async with serving(tls, timeout_s=3600) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            assert await can_connect(port, tls)
            assert await reader.read() == b""
        writer.close()

    run(main())


def test_all_names_of_an_address_are_found(tmp_path, monkeypatch):
    hosts = tmp_path / "hosts"
    hosts.write_text("# ours\n10.0.0.1 pod.client pod\nbad line\n10.0.0.2 other\n10.0.0.1\ta.etcd # peer\n")
    monkeypatch.setattr("etcdpy.net.name_lookups.HOSTS_FILE", hosts)
    monkeypatch.setattr("socket.getnameinfo", lambda *arguments: ("pod.client", "0"))
    monkeypatch.setattr("dns.resolver.resolve_address", lambda address: ["pod.client.", "b.etcd."])
    assert asyncio.run(Resolver().names("10.0.0.1")) == ["pod.client", "pod", "a.etcd"]
    assert asyncio.run(Resolver().names("10.0.0.3")) == ["pod.client", "b.etcd"]


def test_revoked_certificate_is_refused(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, identity: Identity
) -> None:
    async def main() -> None:
        revoked = authority.member("lost")
        log = FakeLog()
        tls = create_tls(authority, identity, log, peer_crl_file=str(authority.revoke(revoked)))
        async with serving(tls) as port:
            assert await can_connect(port, tls)
            assert not await can_connect(port, create_tls(authority, revoked))
            assert log.contains(f"certificate serial {revoked.serial:x} has been revoked")

    run(main())


def test_a_name_of_a_shared_certificate_that_hangs_keeps_no_member_out(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, identity: Identity
) -> None:
    class HangingResolver(FakeResolver):
        async def addresses(self, name: str) -> list[str]:
            return await super().addresses(name) or await asyncio.Future()

        async def names(self, address: str) -> list[str]:
            return await asyncio.Future()

    async def main() -> None:
        server = create_tls(authority, identity, resolver=HangingResolver(m1_example="127.0.0.1"))
        client = create_tls(authority, authority.member("shared", ["gone.example", "m1.example"]))
        async with serving(server) as port:
            assert await can_connect(port, client)

    run(main())


@pytest.mark.release
def test_address_of_a_client_must_match_its_certificate(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, identity: Identity
) -> None:
    async def main() -> None:
        clients = {
            "by-address": (["127.0.0.1"], True),
            "elsewhere": (["192.0.2.1"], False),
            "by-name": (["m1.example"], True),
            "by-wildcard": (["*.example"], True),
            "unknown-name": (["m2.example"], False),
            "other-wildcard": (["*.example.org"], False),
            "one-of-two": (["192.0.2.1", "m1.example"], True),
            "no-names": ([], True),
        }
        names = {"m1_example": "127.0.0.1", "m2_example": "192.0.2.2"}
        strict = create_tls(authority, identity, resolver=FakeResolver(**names))
        lenient = create_tls(authority, identity, peer_skip_client_san_verification=True)
        for name, (hosts, expected) in clients.items():
            client = create_tls(authority, authority.member(name, hosts))
            async with serving(strict) as port:
                assert await can_connect(port, client) is expected, name
            async with serving(lenient) as port:
                assert await can_connect(port, client), name

    run(main())


@pytest.mark.parametrize(
    "name", ["localhost\0.x", "127.1", "0x7f.1", "2130706433", "127.0.0.01", "127.0.0.1 x", "*", ""]
)
def test_only_a_host_name_of_a_certificate_is_looked_up(authority, identity, name):
    class LenientResolver(FakeResolver):
        async def addresses(self, name):
            return ["127.0.0.1"]

    async def main():
        async with serving(create_tls(authority, identity, resolver=LenientResolver())) as port:
            for host, expected in (("m_1.example.", True), (name, False)):
                assert (
                    await can_connect(port, create_tls(authority, authority.member("m", [host]))) is expected
                )

    asyncio.run(main())


def test_changed_files_are_reloaded(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, tmp_path: Path
) -> None:
    async def main() -> None:
        first, second = Authority(tmp_path / "now"), Authority(tmp_path / "next")
        before, after = first.member(), second.member()
        log = FakeLog()
        tls = create_tls(first, before, log)
        async with serving(tls) as port:
            assert await can_connect(port, tls)
            # The new certificate does not match the old key, so the previous pair remains in use.
            before.cert.write_bytes(after.cert.read_bytes())
            assert await can_connect(port, first.trust(first.client()))
            assert log.contains("failed to reload peer TLS files")
            before.key.write_bytes(after.key.read_bytes())
            first.ca.write_bytes(second.ca.read_bytes())
            assert await can_connect(port, tls)
            assert log.contains("reloaded peer TLS files")
            assert await can_connect(port, create_tls(second, after))
            # Certificates of the previous authority are refused now.
            old = ssl.create_default_context(cafile=str(second.ca))
            client = first.client("late")
            old.load_cert_chain(client.cert, client.key)
            assert not await can_connect(port, old)

    run(main())


def test_server_name_replaces_the_host_name(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority
) -> None:
    async def main() -> None:
        tls = create_tls(authority, authority.member("of-domain", ["example.org", "127.0.0.1"]))
        by_domain = create_tls(authority, authority.member("of-domain-only", ["127.0.0.1"]))
        by_domain.set_server_name("example.org")
        async with serving(tls) as port:
            assert await can_connect(port, by_domain)
        async with serving(by_domain) as port:
            assert not await can_connect(port, by_domain)

    run(main())


def test_tls_versions_and_cipher_suites_are_limited(
    run: Callable[[Coroutine[Any, Any, None]], None], authority: Authority, identity: Identity
) -> None:
    async def main() -> None:
        new = create_tls(authority, identity, tls_min_version="TLS1.3")
        old = create_tls(
            authority,
            identity,
            tls_max_version="TLS1.2",
            cipher_suites=("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",),
        )
        other = create_tls(
            authority,
            identity,
            tls_max_version="TLS1.2",
            cipher_suites=("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",),
        )
        async with serving(new) as port:
            assert await can_connect(port, new)
            assert not await can_connect(port, old)
        async with serving(old) as port:
            assert await can_connect(port, old)
            assert not await can_connect(port, other)

    run(main())


def test_unusable_files_are_refused(authority: Authority, identity: Identity, tmp_path: Path) -> None:
    with pytest.raises(BadTls, match="cannot use the TLS files of the peer port"):
        create_tls(authority, identity, peer_key_file=str(tmp_path / "missing"))
    with pytest.raises(BadTls):
        create_tls(authority, identity, peer_crl_file=str(identity.cert))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a close behind unread data")
def test_a_client_that_has_given_up_costs_no_handshake(run, authority, identity):
    async def main():
        ours = create_tls(authority, identity)
        async with serving(ours) as port:
            outgoing = ssl.MemoryBIO()
            tls = authority.trust(identity).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="127.0.0.1")
            with pytest.raises(ssl.SSLWantReadError):
                tls.do_handshake()
            # The loop does not run meanwhile, like that of a member without CPU time.
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(outgoing.read())
                client.shutdown(socket.SHUT_WR)
                with pytest.raises(ConnectionResetError):
                    await asyncio.to_thread(client.recv, 1)
            assert await can_connect(port, ours)

    run(main())


def test_a_write_of_tls_to_a_socket_that_has_just_closed_logs_no_error(authority, identity):
    async def main():
        log, loop = FakeLog(), asyncio.get_running_loop()
        loop.set_exception_handler(ExceptionHandler(log))
        ours = create_tls(authority, identity)
        async with serving(ours) as port:
            plain, protocol = await loop.create_connection(asyncio.Protocol, "127.0.0.1", port)
            secure = await loop.start_tls(plain, protocol, ours.client_context, server_hostname="localhost")
            # This keeps TLS from learning of the end, as when a dial times out.
            plain.set_protocol(protocol)
            plain.abort()
            assert await can_connect(port, ours)
            secure.write(b"late")
        assert log.lines == []

    uvloop.run(main())

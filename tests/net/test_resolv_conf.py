"""SRV lookups use the valid part of any resolv.conf, as Go does."""

import asyncio
import sys

import dns.resolver
import pytest

from etcdpy.net import srv_records
from etcdpy.net.srv_records import BlockingResolver, DnsResolver, SrvRecord
from tests.support.dns_server import DnsServer

LOCAL = ["127.0.0.1", "::1"]

pytestmark = [
    pytest.mark.land,
    pytest.mark.skipif(sys.platform == "win32", reason="Windows has no resolv.conf"),
]


@pytest.fixture
def resolv_conf(tmp_path, monkeypatch):
    path = tmp_path / "resolv.conf"
    monkeypatch.setattr(srv_records, "RESOLV_CONF", path)
    return path


def configured():
    return DnsResolver()._configure(dns.resolver.Resolver)


@pytest.mark.parametrize(
    ("content", "servers"),
    [
        (None, LOCAL),
        (b"", LOCAL),
        (b"search example.org\n#nameserver 192.0.2.1\nnameserver\n", LOCAL),
        (b"nameserver dns.example.org 192.0.2.1\n", LOCAL),
        (b"nameserver https://dns.example.org\nnameserver 192.0.2.1:53\nnameserver 192.0.2.2", ["192.0.2.2"]),
        (b"# caf\xe9\r\n\r\n nameserver\t192.0.2.1 # first\r\nnameserver \xff\x00\r\n", ["192.0.2.1"]),
        (b"nameserver fe80::1%eth0\nnameserver 192.0.2.1\n", ["fe80::1%eth0", "192.0.2.1"]),
    ],
)
def test_invalid_servers_are_skipped_and_the_default_is_this_machine(resolv_conf, content, servers):
    if content is not None:
        resolv_conf.write_bytes(content)
    assert configured().nameservers == servers


@pytest.mark.parametrize("invalid", [b"a..b", b"x" * 64, b"a\\", b"\\999", b"caf\xe9"])
def test_invalid_domains_and_options_are_skipped(resolv_conf, invalid):
    lines = b"domain %b\nsearch a.test %b b.test\noptions ndots:5 timeout:0 attempts:x\n"
    resolv_conf.write_bytes(lines % (invalid, invalid))
    resolver = configured()
    assert [name.to_text() for name in resolver.search] == ["a.test.", "b.test."]
    assert (resolver.ndots, resolver.timeout) == (5, 1)


@pytest.mark.parametrize("kind", [DnsResolver, BlockingResolver])
def test_records_are_found_without_a_valid_server(resolv_conf, monkeypatch, kind):
    resolv_conf.write_text("nameserver localhost\nsearch example.org\n")
    system_resolver = srv_records.system_resolver

    async def main():
        table = {"_etcd-server._tcp.blue.example.org.": ["0 0 2380 m1.example.org."]}
        loop = asyncio.get_running_loop()
        server, _ = await loop.create_datagram_endpoint(lambda: DnsServer(table), ("127.0.0.1", 0))

        def with_our_port(resolver_class):
            resolver = system_resolver(resolver_class)
            resolver.port = server.get_extra_info("sockname")[1]
            resolver.timeout = resolver.lifetime = 30
            return resolver

        monkeypatch.setattr(srv_records, "system_resolver", with_our_port)
        try:
            return await asyncio.to_thread(asyncio.run, kind().services("_etcd-server._tcp.blue"))
        finally:
            server.close()

    assert asyncio.run(main()) == [SrvRecord(0, 0, "m1.example.org.", 2380)]

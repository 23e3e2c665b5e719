"""DNS discovery of the initial cluster, with a fake resolver and with a small DNS server on loopback."""

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.peer.initial_cluster import find_cluster
from etcdpy.api.peer.srv_discovery import find_by_srv
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.net.srv_records import LookupFailed, SrvRecord
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.urls import Url
from tests.support.dns_server import dns_server

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.net.srv_records import Address

SSL, PLAIN = "_etcd-server-ssl._tcp.example.org", "_etcd-server._tcp.example.org"


class FakeDns:
    """A resolver that knows the hosts `h1` to `h9`."""

    def __init__(self, **services: list[SrvRecord]) -> None:
        self.records = services

    async def services(self, name: str) -> list[SrvRecord]:
        if name not in self.records:
            raise LookupFailed(f"lookup {name}: no such host")
        return self.records[name]

    async def address(self, host: str, port: int) -> Address:
        host = host.removesuffix(".example.org")
        if not host.startswith("h"):
            raise LookupFailed(f"lookup {host}: no such host")
        return f"192.0.2.{host[1:]}", port


def records(*hosts: str) -> list[SrvRecord]:
    return [SrvRecord(0, 0, f"{host}.example.org.", 2380) for host in hosts]


def discover(
    fake: FakeDns, advertised: str = "https://h2:2380", **settings: Any
) -> dict[str, tuple[str, ...]]:
    config = Config(
        name="me",
        initial_cluster="",
        discovery_srv="example.org",
        initial_advertise_peer_urls=(Url(advertised),),
        **settings,
    )
    urls = asyncio.run(find_by_srv(config, Logger.silent(), fake))
    return {name: tuple(map(str, listed)) for name, listed in urls.items()}


def test_local_member_is_found_by_address_and_the_others_are_numbered() -> None:
    assert discover(FakeDns(**{SSL: records("h1", "h2", "h3")})) == {
        "0": ("https://h1.example.org:2380",),
        "me": ("https://h2.example.org:2380",),
        "1": ("https://h3.example.org:2380",),
    }
    plain = discover(FakeDns(**{PLAIN: records("h1", "h2")}), "http://h2:2380")
    assert plain == {"0": ("http://h1.example.org:2380",), "me": ("http://h2.example.org:2380",)}


def test_records_of_both_services_form_one_cluster() -> None:
    both = FakeDns(**{SSL: records("h2"), PLAIN: records("h3")})
    assert discover(both) == {"me": ("https://h2.example.org:2380",), "0": ("http://h3.example.org:2380",)}


def test_srv_name_is_a_suffix_of_the_service_name() -> None:
    fake = FakeDns(**{SSL.replace("-ssl", "-ssl-blue"): records("h2")})
    assert list(discover(fake, discovery_srv_name="blue")) == ["me"]


def test_unresolvable_records_are_skipped() -> None:
    assert list(discover(FakeDns(**{SSL: records("nobody", "h2")}))) == ["me"]
    with pytest.raises(BootstrapError, match="records for _etcd-server-ssl lookup nobody: no such host"):
        discover(FakeDns(**{SSL: records("nobody")}))


def test_own_record_with_the_wrong_scheme_is_refused() -> None:
    reason = "bootstrap at https://h2.example.org:2380 from DNS for etcd-server-ssl has scheme mismatch"
    with pytest.raises(BootstrapError, match=reason):
        discover(FakeDns(**{SSL: records("h2")}), "http://h2:2380")


def test_cluster_without_the_local_member_is_refused() -> None:
    with pytest.raises(BootstrapError, match='cannot find local etcd member "me" in SRV records'):
        discover(FakeDns(**{SSL: records("h1")}))


def test_missing_records_are_refused() -> None:
    with pytest.raises(BootstrapError) as failure:
        discover(FakeDns())
    assert str(failure.value) == (
        "error setting up initial cluster: "
        f"error querying DNS SRV records for _etcd-server-ssl lookup {SSL}: no such host; "
        f"error querying DNS SRV records for _etcd-server lookup {PLAIN}: no such host"
    )


def test_three_members_find_each_other_through_a_dns_server(tmp_path: Path) -> None:
    async def main() -> None:
        ports = [1, 2, 3]  # nothing listens there, as before the members of a new cluster have started
        table = {f"{PLAIN}.": [f"0 0 {port} localhost." for port in ports]}
        async with dns_server(table) as resolver:
            clusters = [
                await find_cluster(
                    Config(
                        name=f"m{port}",
                        data_dir=tmp_path,
                        initial_cluster="",
                        discovery_srv="example.org",
                        initial_advertise_peer_urls=(Url(f"http://localhost:{port}"),),
                    ),
                    Logger.silent(),
                    srv=resolver,
                )
                for port in ports
            ]
        assert len({cluster.id for cluster in clusters}) == 1
        assert len({cluster.local.id for cluster in clusters}) == 3
        for port, cluster in zip(ports, clusters, strict=True):
            assert cluster.local.name == f"m{port}"
            assert cluster.local.peer_urls == (f"http://localhost:{port}",)

    asyncio.run(main())


def test_unknown_name_fails_the_lookup() -> None:
    async def main() -> None:
        async with dns_server({}) as resolver:
            with pytest.raises(LookupFailed, match=f"lookup {PLAIN}: no such host"):
                await resolver.services(PLAIN)

    asyncio.run(main())

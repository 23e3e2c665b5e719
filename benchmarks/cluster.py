"""The clusters that benchmarks share."""

from dataclasses import replace
from typing import TYPE_CHECKING

from tests.support.pki import Authority
from tests.support.quorum import MixedCluster

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

MEMBERS = 3
SPLIT_ETCD = "etcd-http-urls"
# The loopback addresses at which a `SecureCluster` serves TLS and metrics.
TLS_HOST, HTTP_HOST = "127.0.0.2", "127.0.0.3"


def tls_variants(kind: Kind) -> list[Kind]:
    """Return the ways to run a server in a `SecureCluster`. The best of their results counts.

    With `--listen-client-http-urls`, etcd serves gRPC over TLS without Go's slower HTTP server.
    """
    return [kind, replace(kind, name=SPLIT_ETCD)] if kind.name == "etcd" else [kind]


class SecureCluster(MixedCluster):
    """A cluster that uses TLS for clients, and TLS with client certificates between members.

    A member's client port has plain gRPC at its usual address, TLS at `TLS_HOST`, and metrics and health at
    `HTTP_HOST`. With `--listen-client-http-urls`, etcd cannot serve two of them at one address.
    """

    def __init__(self, directory: Path, kinds: Sequence[Kind], flags: Sequence[str] = ()) -> None:
        super().__init__(directory, kinds, flags)
        self.authority = Authority(directory)
        self._server = self.authority.member("server", ("127.0.0.1", TLS_HOST))
        for member in self.members:
            member.peer_scheme = "https"

    def tls_url(self, member: ClusterMember) -> str:
        return f"https://{TLS_HOST}:{member.client_port}"

    def https_url(self, member: ClusterMember) -> str:
        """Return the URL for requests with TLS that are not gRPC."""
        is_split = self.kind_of(member).name == SPLIT_ETCD
        return f"https://127.0.0.4:{member.client_port}" if is_split else self.tls_url(member)

    def wait_ready(self, member: ClusterMember) -> None:
        super().wait_ready(replace(member, host=HTTP_HOST))

    def _arguments(self, member: ClusterMember) -> list[str]:
        is_split = self.kind_of(member).name == SPLIT_ETCD
        return [
            *super()._arguments(member),
            f"--listen-client-urls={member.url},{self.tls_url(member)}",
            f"--listen-metrics-urls=http://{HTTP_HOST}:{member.client_port}",
            *([f"--listen-client-http-urls={self.https_url(member)}"] if is_split else []),
            *self._server.server_flags,
            *self.authority.peer_flags(self.authority.member(member.name)),
        ]


def process_ids(cluster: MixedCluster) -> list[int]:
    return [member.process.pid for member in cluster.members if member.process is not None]

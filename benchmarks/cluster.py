"""The clusters that benchmarks share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.support.pki import Authority
from tests.support.quorum import MixedCluster

from .tools import tls_flags

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

MEMBERS = 3


class SecureCluster(MixedCluster):
    """A cluster that uses TLS for clients, and TLS with client certificates between members."""

    def __init__(self, directory: Path, kinds: Sequence[Kind]) -> None:
        super().__init__(directory, kinds)
        self._authority = Authority(directory)
        for member in self.members:
            member.peer_scheme = "https"

    def _arguments(self, member: ClusterMember) -> list[str]:
        return [
            *super()._arguments(member),
            *tls_flags(self._authority, member.endpoint),
            *self._authority.peer_flags(self._authority.member(member.name)),
        ]

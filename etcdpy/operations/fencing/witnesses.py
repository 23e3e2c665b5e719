"""The sources, apart from its peers, from which a member can learn of a recovery."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Any, Protocol

from etcdpy.config.value_types import ConfigError
lazy from etcdpy.operations.fencing.records import ArchivedCluster
lazy from etcdpy.server.member.member import Member


class ArchiveWitness(Protocol):
    """The backup archive. Each method returns nothing if it cannot be read, and may take for ever."""

    async def read_revisions(self, timeline_ids: Collection[str]) -> Mapping[str, int]: ...

    async def list_clusters(self) -> list[ArchivedCluster] | None: ...

    async def read_revision(self, timeline_id: str) -> int | None:
        """Return the last revision of a timeline that `list_clusters` has returned."""


async def add_peer_urls(member: Member, open_api: Callable[[], Any], found: set[str]) -> None:
    """Add the peer URLs of other clusters that answer at the `--join` URLs, each as soon as it is known.

    The recovered member may have been removed from this member's list. The URLs of listed members are
    skipped, because their peer URLs are known, and they would not answer without a quorum. `open_api` returns
    a `join.cluster_api.ClusterApi`, which has the login of `--join`.
    """
    listed = {url for peer in member.state.membership.members for url in peer.client_urls}
    urls = {*member.config.join, *member.config.join_optional_urls} - listed
    if not urls:
        return
    try:
        api = open_api()
    except ConfigError as error:
        member.log.warn("cannot look for a recovered cluster at the --join URLs", error=error)
        return

    async def ask(url: str) -> None:
        view = (await api.list_at(url)).view
        if view is not None and view.cluster_id != member.cluster_id:
            found.update(peer_url for peer in view.members for peer_url in peer.peer_urls)

    try:
        await asyncio.gather(*map(ask, urls))
    finally:
        await api.close()

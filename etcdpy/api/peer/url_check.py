"""Warns, beside a member's start, if its peer URL flag differs from the URLs that the cluster has stored."""

import asyncio
from collections.abc import Sequence
from typing import Final

from etcdpy.net.name_lookups import find_addresses
from etcdpy.server.startup import peer_url
from etcdpy.state.cluster.urls import Url, valid_urls
lazy from etcdpy.server.member.member import Member

# A member that has not caught up after this many election timeouts may have no way to reach its cluster.
CATCH_UP_ELECTIONS: Final = 5
# The name of an old address may no longer resolve, and a name server can take long to say so.
LOOKUP_TIMEOUT_S: Final = 5.0


class PeerUrlCheck:
    """Compares the flag with the member's own record. It runs as a task, which delays no start."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._warned_urls: tuple[str, ...] | None = None

    @property
    def is_flag_ignored(self) -> bool:
        """Whether the member has warned about its flag, and the stored URLs are still the same."""
        record = self._member.state.membership.get(self._member.member_id)
        return record is not None and record.peer_urls == self._warned_urls

    async def run(self, published: asyncio.Future[None]) -> None:
        """Compare the URLs once the member has caught up, which `published` signals.

        Until then, its record can lack a `member update`. But a wrong URL can also keep it from catching up:
        all members may have moved, or it may need a snapshot. So a member that waits for long compares too.
        """
        patience_s = CATCH_UP_ELECTIONS * self._member.config.election_timeout_ms / 1000
        await asyncio.wait([published], timeout=patience_s)
        if not published.done():
            await self._compare()
            await asyncio.wait([published])
        await self._compare()

    async def _compare(self) -> None:
        config = self._member.config
        record = self._member.state.membership.get(self._member.member_id)
        if record is None or self.is_flag_ignored or not peer_url.is_flag_ignored(config, record):
            return
        # At the first start, `--initial-cluster` may have had another name for the address in the flag.
        if not await _have_same_addresses(config.initial_advertise_peer_urls, valid_urls(record.peer_urls)):
            self._warned_urls = record.peer_urls
            self._member.log.warn(peer_url.IGNORED, **peer_url.warning_fields(config, record))


async def _have_same_addresses(configured: Sequence[Url], stored: Sequence[Url]) -> bool:
    """Return whether each URL shares an address with a URL of the other list. False if a lookup fails."""
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            addresses = {url: await _resolve(url) for url in (*configured, *stored)}
    except OSError:
        return False
    return all(
        any(addresses[url] & addresses[other] for other in others)
        for urls, others in ((configured, stored), (stored, configured))
        for url in urls
    )


async def _resolve(url: Url) -> set[tuple[str, str, int]]:
    hosts = [url.host] if url.is_unix else await find_addresses(url.host)
    return {(url.scheme, host, url.port) for host in hosts}

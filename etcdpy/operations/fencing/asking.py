"""Exchanges reports with the peer ports of other members, and reads the archive before a first start."""

from __future__ import annotations

from contextlib import suppress
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.api.peer.recovery import RECOVERY_PATH
from etcdpy.operations.fencing import codec
from etcdpy.operations.fencing.sides import Activity, History, Side, Write
from etcdpy.server.runtime import NS_PER_S

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from etcdpy.net.http1.client import HttpClient
    from etcdpy.operations.backup.archiver.survey import TimelineEnd
    from etcdpy.operations.fencing.sides import Record

    # See `find_ends`. It returns nothing if the archive cannot be read.
    ReadEnds = Callable[[Collection[int], int], Awaitable[Sequence[TimelineEnd]]]

TIMEOUT_S: Final = 2.0
# An upload can also end while the archive is read.
_SKEW_S: Final = 10.0


class NoReport(Enum):
    """Why a URL has not sent a report."""

    SILENT = auto()
    CLOSED = auto()
    UNSUPPORTED = auto()  # etcd, or a release before 0.8.0


async def exchange(client: HttpClient, url: str, own: Side, clock: Callable[[], float]) -> Side | NoReport:
    """Send this member's report to a peer URL, and return the other member's."""
    body = codec.dump_side(own, clock())
    try:
        # The client repeats only a GET if a pooled connection turns out to be closed.
        response = await client.request("GET", url, RECOVERY_PATH, body, seconds=TIMEOUT_S)
        if response.status == 404:
            return NoReport.UNSUPPORTED
        return codec.load_side(response.body, clock())
    except ConnectionRefusedError:
        return NoReport.CLOSED
    except (OSError, ValueError):
        return NoReport.SILENT


async def find_leader(client: HttpClient, url: str, record: Record) -> Side | None:
    """Return a report for a member of etcd or of an earlier release, if it is old and has a leader."""
    cluster = await fetch_members(client, [url], TIMEOUT_S)
    if cluster is None:
        return None
    old = [member for member in cluster.members if record.replaces(cluster.cluster_id, member.id)]
    if not old:
        return None
    with suppress(OSError):
        # No other request on the peer port makes a linearizable read, and the client port may need a login.
        response = await client.request("GET", url, "/downgrade/enabled", seconds=TIMEOUT_S)
        if response.status == 200:
            return Side(History(cluster.cluster_id), old[0].id, peer_urls=(url,), has_leader=True)
    return None


async def find_archived_writer(read_ends: ReadEnds, record: Record, now: float) -> Side | None:
    """Return a report for a replaced cluster whose archive has grown since the recovery.

    The times in an archive come from other clocks. So they count only for a timeline that the recovery has
    not read, and only if they are not in the future.
    """
    for end in await read_ends(record.cluster_ids, int(record.time * NS_PER_S)):
        known = record.archived.get(end.timeline_id)
        if known is None and end.time_ns <= (now + _SKEW_S) * NS_PER_S:
            known = max(end.earlier_revision, record.revision)
        if known is not None and end.revision > known:
            return Side(History(end.cluster_id), 0, activity=Activity(Write(0, 0, 0, now)))
    return None

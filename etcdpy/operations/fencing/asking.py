"""Exchanges reports with the peer ports of other members, and reads the archive before a first start."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.api.peer.recovery import RECOVERY_PATH
from etcdpy.operations.fencing import codec
from etcdpy.operations.fencing.sides import Activity, History, Side, Write

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from etcdpy.net.http1.client import HttpClient
    from etcdpy.operations.fencing.sides import Record

    # Receives cluster ids. Returns the cluster id and the last revision of each of their timelines, by the
    # timeline's id. Returns nothing if the archive cannot be read.
    ReadEnds = Callable[[Collection[int]], Awaitable[Mapping[str, tuple[int, int]]]]

TIMEOUT_S: Final = 2.0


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


async def find_archived_writer(
    read_ends: ReadEnds, record: Record, asked: asyncio.Future[None], clock: Callable[[], float]
) -> Side | None:
    """Return a report for a replaced cluster whose archive has grown since the recovery.

    The times in an archive come from other clocks. So a timeline that the recovery has not read counts only
    if it grows while this member waits for the old URLs, which is until `asked` is done.
    """
    ends = await read_ends(record.cluster_ids)
    known = {timeline: record.archived.get(timeline, revision) for timeline, (_, revision) in ends.items()}
    if not ends.keys() <= record.archived.keys():
        await asyncio.wait([asked])
        ends = {**ends, **await read_ends(record.cluster_ids)}
    for timeline, (cluster_id, revision) in ends.items():
        if revision > known.get(timeline, revision):
            return Side(History(cluster_id), 0, activity=Activity(Write(0, 0, 0, clock())))
    return None

"""The checks before the first start of a member that was recovered or set aside."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.api.peer.recovery import REPORT_PATH
from etcdpy.operations.fencing import codec, rule
from etcdpy.operations.fencing.files import SET_ASIDE_NAME, is_set_aside
from etcdpy.operations.fencing.records import History, MemberReport
from etcdpy.server.startup.bootstrap import layout
from etcdpy.server.startup.fence import FenceCause
from etcdpy.server.startup.unfinished_recovery import read_resume_command
from etcdpy.state.cluster.bootstrap import BootstrapError
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.operations.fencing.witnesses import ArchiveWitness
lazy from etcdpy.server.startup.advice import learners_ahead, must_join, still_running

TIMEOUT_S: Final = 2.0


def check_set_aside(config: Config, log: Logger) -> None:
    """Raise BootstrapError if a member without data was set aside, and would not join a cluster."""
    where = layout(config)
    if not is_set_aside(where):
        return
    if command := read_resume_command(where):
        log.warn(
            "a recovery has set this member's data aside",
            remedy=f"if that recovery was interrupted, stop all members, and run: {command}",
        )
    if not (config.is_joining or config.join):
        raise BootstrapError(must_join(where.data_dir / SET_ASIDE_NAME))


async def check_premise(
    client: HttpClient, own: MemberReport, record: Record, archive: ArchiveWitness | None
) -> FenceCause | None:
    """Check that the replaced clusters are down. Return the reason to fence this member, or None.

    Raises:
        BootstrapError: only this start is refused.
    """
    found: list[MemberReport] = []
    revisions: dict[str, int] = {}

    async def ask(url: str) -> None:
        if (other := await exchange(client, url, own)) is not None:
            found.append(other)
        elif (cluster := await fetch_members(client, [url], TIMEOUT_S)) is not None:
            found.append(MemberReport(History(cluster.cluster_id), peer_urls=(url,)))

    async def read_archive() -> None:
        if archive is not None and record.archived:
            revisions.update(await archive.read_revisions(record.archived))

    with suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.gather(read_archive(), *map(ask, set(record.peer_urls) - set(own.peer_urls)))
    verdicts = [(rule.check_premise(own.cluster_id, record, other), other) for other in found]
    if winners := [other for verdict, other in verdicts if verdict is rule.Verdict.FENCE]:
        return FenceCause(f"cluster {winners[0].cluster_id:x}", evidence=_describe(winners[0], record))
    if timeline := rule.find_grown_timeline(record, revisions):
        known = record.archived[timeline]
        evidence = f"it has revision {revisions[timeline]}, and the sources had {known}"
        return FenceCause(f"the cluster of timeline {timeline} in the archive", evidence=evidence)
    if others := [other for verdict, other in verdicts if verdict is rule.Verdict.REFUSE]:
        evidence = "; ".join(sorted(_describe(other, record) for other in others))
        if all(rule.is_stranded(other) and other.tail for other in others) and record.kept_logs:
            raise BootstrapError(learners_ahead(evidence, record.revision))
        raise BootstrapError(still_running(evidence, record.revision))
    return None


async def exchange(client: HttpClient, url: str, own: MemberReport) -> MemberReport | None:
    """Send this member's report to a peer URL. Return the other member's, with that URL, if it has one."""
    if own.record is not None:
        # The record's logs can exceed the size limit of a request, so leave them out.
        own = replace(own, record=replace(own.record, logs=()))
    with suppress(OSError, ValueError):
        # A pooled connection may turn out to be closed, and the client then retries only a GET. So use GET,
        # although the request has a body.
        response = await client.request("GET", url, REPORT_PATH, codec.dump_report(own), seconds=TIMEOUT_S)
        return replace(codec.load_report(response.body), peer_urls=(url,))
    return None


def _describe(other: MemberReport, record: Record) -> str:
    place = f"at {other.peer_urls[0]}"
    if other.revision is None:
        return f"etcd {place} belongs to the old cluster {other.cluster_id:x}"
    rivals = [
        old for old in record.histories - {other.history} if old.cluster_id == other.cluster_id and all(old)
    ]
    if other.is_restored and not record.names(other.history):
        data = "comes from another recovery or restore"
    elif rivals and (other.revision < record.revision or not record.names(other.history)):
        data = "began empty, with a bootstrap"
    else:
        data = "belongs to the old cluster"
    leader = "a leader" if other.has_leader else "no leader"
    return f"{other.name} {place} {data}, is at revision {other.revision}, and has {leader}"

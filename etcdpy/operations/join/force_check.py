"""Refuses to start with a leftover `--force-new-cluster` while another voter may have the cluster's data.

The check runs before anything is changed. The member serves its peer port during the check, because the other
members may also have the flag set and be running the same check.
"""

import asyncio
import ssl
from contextlib import suppress

from etcdpy.api.peer.headers import HISTORY_ID_MISMATCH, identity_headers
from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.api.peer.port import peer_client
from etcdpy.operations.join.waiting_port import WaitingPort
from etcdpy.server.member.origin import Lineage
from etcdpy.server.startup.bootstrap import StoredCluster, layout
from etcdpy.server.startup.force_flag import FORCED_NAME
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.founding import FOUNDING_PATH, FoundingReport, Stage
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.state.cluster import MemberRecord

WAIT_S = 30.0
REQUEST_TIMEOUT_S = 2.0
PAUSE_S = 0.1
# Keep the port open this long after refusing, so that a peer running the same check also sees this member.
LINGER_S = 1.0


async def check_force(config: Config, log: Logger, tls: PeerTls | None, stored: StoredCluster) -> None:
    """Wait up to `WAIT_S` for every other voter to report that it has no data from this cluster.

    Raises:
        BootstrapError: a voter has the data, or does not respond.
        OSError: one of the member's addresses cannot be bound.
    """
    if not stored.other_voters:
        return
    log.warn(
        "--force-new-cluster was also set at the previous start; waiting for the other voters",
        timeout=f"{WAIT_S:g}s",
    )
    ids = stored.identity
    port = WaitingPort(
        FoundingReport(Stage.USED, ids.cluster_id, ids.member_id, config.client_urls), log, tls
    )
    client = peer_client(config, tls)
    async with port.serving(config):
        try:
            obstacle = await _find_obstacle(client, stored)
        finally:
            await client.close()
        if not obstacle:
            return
        await asyncio.sleep(LINGER_S)
    raise BootstrapError(
        f"--force-new-cluster is still set from an earlier start, and {obstacle}. Forcing again would remove "
        "it and discard its newer writes. Remove the flag and start again. To force anyway, delete "
        f"{layout(config).wal_dir / FORCED_NAME}"
    )


async def _find_obstacle(client: HttpClient, stored: StoredCluster) -> str:
    """Return which voter must not be removed, and why. The text is empty if there is none."""
    voters = stored.other_voters
    silent = list(voters)

    async def ask(voter: MemberRecord) -> MemberRecord | None:
        while (has_data := await _has_data(client, stored, voter)) is None:  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_S)
        silent.remove(voter)
        return voter if has_data else None

    tasks = [asyncio.create_task(ask(voter)) for voter in voters]
    try:
        with suppress(TimeoutError):
            for answer in asyncio.as_completed(tasks, timeout=WAIT_S):
                if (voter := await answer) is not None:
                    return (
                        f"{_describe(voter)} runs with the data of this cluster, or cannot be asked because "
                        "of a certificate"
                    )
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    # Silent voters may be serving behind a partition, or start later. But a second member that was added and
    # never started has only cost this one its quorum, and forcing is the usual way out of that.
    if not silent or (len(voters) == 1 and not voters[0].is_started):
        return ""
    return f"{_describe(silent[0])} does not respond"


def _describe(voter: MemberRecord) -> str:
    return f"member {voter.id:x} ({','.join(voter.peer_urls)})"


async def _has_data(client: HttpClient, stored: StoredCluster, voter: MemberRecord) -> bool | None:
    """Return whether a voter has data with our cluster id and history id; None if it does not respond.

    If the voter is running but a certificate is rejected, assume that the voter has the data.
    """
    cluster_id = stored.identity.cluster_id
    headers = identity_headers(cluster_id, Lineage(stored.history_id))
    for url in voter.peer_urls:
        try:
            answer = await client.request(
                "GET", url, FOUNDING_PATH, headers=headers, seconds=REQUEST_TIMEOUT_S
            )
        except ssl.SSLError:
            return True
        except OSError:
            continue
        if answer.status == 401:
            return True
        if answer.status == 412 and answer.text == HISTORY_ID_MISMATCH:
            return False
        report = FoundingReport.from_response(answer.status, answer.body)
        if report.stage is not Stage.USED:
            return False
        if report.cluster_id:
            return report.cluster_id == cluster_id
        # etcd sends no founding report, so use its member list.
        if (running := await fetch_members(client, [url], REQUEST_TIMEOUT_S)) is not None:
            return running.cluster_id == cluster_id
    return None

"""Implements `--refuse-empty-bootstrap`: no empty cluster is created beside an archive that has data.

The other initial members may have started first, and written that data. So a member reads the archive first,
and queries its peers afterwards.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from etcdpy.api.peer.initial_cluster import has_started
from etcdpy.api.peer.port import peer_client
from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.foundation.deployment import own_deployment
from etcdpy.foundation.systems.shells import POSIX_SHELL
from etcdpy.operations.join.decision import Refuse, Wait
from etcdpy.server.startup.advice import archive_source, in_place_flags
from etcdpy.state.cluster.bootstrap import BootstrapError, Cluster
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

# Returns the id of a timeline that has data, "" if there is none, or the error of the store.
type FindData = Callable[[], Awaitable[str | Exception]]

RETRY_S = 2.0
SLOW_S = 5.0
WAITING = "waiting to bootstrap a cluster"
UNREAD = (
    "It may have data that this member has lost. Check --backup-url and its credentials, or set "
    "--refuse-empty-bootstrap=false to start empty"
)


async def check_bootstrap(
    config: Config, log: Logger, tls: PeerTls | None, cluster: Cluster, find_data: FindData
) -> None:
    """Wait until a member without `--join` may start as an initial member. Raises BootstrapError."""
    client = peer_client(config, tls)
    try:
        while obstacle := await find_obstacle(config, log, find_data):
            if await has_started(client, cluster):
                return
            await wait_or_refuse(obstacle, log)
    finally:
        await client.close()


async def wait_or_refuse(obstacle: Refuse | Wait, log: Logger) -> None:
    """Raise BootstrapError for a refusal. Otherwise pause before the next attempt."""
    if isinstance(obstacle, Refuse):
        raise BootstrapError(obstacle.reason)
    log.warn(WAITING, reason=obstacle.reason)
    await asyncio.sleep(RETRY_S)


async def find_obstacle(config: Config, log: Logger, find_data: FindData) -> Refuse | Wait | None:
    """Read the archive. Return the step that replaces a bootstrap, or None if the archive has no data."""
    # A store that drops packets fails only after minutes.
    slow = partial(log.warn, WAITING, reason=f"the backup has not been read yet. {UNREAD}")
    notice = asyncio.get_running_loop().call_later(SLOW_S, slow)
    try:
        found = await find_data()
    finally:
        notice.cancel()
    if isinstance(found, Exception):
        return Wait(f"the backup cannot be read: {found}. {UNREAD}")
    if not found:
        return None
    problem = (
        f"refusing to bootstrap an empty cluster: this member has no data, but timeline {found} of its "
        "backup has"
    )
    if deployment := own_deployment():
        return Refuse(
            f"{problem}. If the volumes are lost, restore it: `{deployment.recover}`. To start empty on "
            "purpose, choose another ETCD_BACKUP_URL"
        )
    source = archive_source(config.backup_url)
    command = f"etcdpyutl recover {source} {in_place_flags(config.data_dir, config.wal_dir)}"
    peer_urls = ",".join(config.initial_advertise_peer_urls)
    return Refuse(
        f"{problem}. If the cluster still runs, start this member with --join and the client URLs of the "
        "other members. If no cluster runs, check that the volumes are mounted. If they are lost, stop all "
        f"members, and recover only one: `{command} --name={POSIX_SHELL.quote(config.name)} "
        f"--initial-advertise-peer-urls={POSIX_SHELL.quote(peer_urls)}`. To start empty on purpose, "
        f"choose another --backup-url, or set --refuse-empty-bootstrap=false. {SEE_RECOVERY}"
    )

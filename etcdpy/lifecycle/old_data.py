"""The files of a member that joins again without its data. `rejoining` decides when.

The data is moved as by `recover --set-aside`. A voter that removes itself first stores a mark beside its log.
The mark moves with the log, and later shows that this copy may be deleted: the cluster has all its writes.
"""

import asyncio
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.paths import read_file
from etcdpy.operations.fencing import files
from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, LogTail
from etcdpy.server.startup.bootstrap import DataDirectoryError, layout
from etcdpy.storage import wal
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.operations.join.lost_vote import forget_vote
lazy from etcdpy.operations.recover.exchange import Exchange, earlier_copies, locked_exchange
lazy from etcdpy.server.member.member import Member

LEAVING_NAME: Final = "becomes-replica"
# Stands for the command line in the journal of an exchange, so that a start finishes none of `recover`.
_COMMAND: Final = "rejoin"


def mark_leaving(member: Member) -> None:
    """Raises OSError."""
    ids = b"%x %x" % (member.cluster_id, member.member_id)
    wal.replace_file(wal.RealFiles(), layout(member.config).wal_dir / LEAVING_NAME, ids)


def unmark_leaving(member: Member) -> None:
    """Raises OSError."""
    wal.remove_file(wal.RealFiles(), layout(member.config).wal_dir / LEAVING_NAME)


def is_leaving(member: Member) -> bool:
    return _leaving_id(layout(member.config).wal_dir, member.cluster_id) == member.member_id


def set_aside(config: Config, log: Logger, cluster_id: int) -> None:
    """Move the data of a stopped member, whose lock is held, and let it join only this cluster.

    Raises:
        OSError: the next start finishes the move, or starts with the old data.
    """
    where = layout(config)
    exchange = Exchange(where)
    kept_name = exchange.new_kept_name()
    forget_vote(config)
    # The log's end serves to count the writes that the cluster lacks, and it lacks none.
    files.write_set_aside(where, files.SetAside(LogTail(UNKNOWN_HISTORY), kept_name, cluster_id=cluster_id))
    try:
        exchange.set_aside(kept_name, _COMMAND)
    except CommandError as error:
        raise OSError(str(error)) from error
    log.warn(
        "set this member's data aside, to join as a read replica",
        cluster_id=f"{cluster_id:x}",
        path=str(exchange.places_of(kept_name)[0]),
    )


def finish_interrupted(config: Config) -> None:
    """Finish a `set_aside` during which the member was killed. Raises DataDirectoryError and OSError."""
    mark = files.read_set_aside(layout(config))
    if mark.cluster_id:
        try:
            with locked_exchange(layout(config), timeout_s=0) as exchange:
                exchange.finish_own(mark.kept_name, _COMMAND)
        except CommandError as error:
            raise DataDirectoryError(str(error)) from error


async def delete_demoted(member: Member) -> None:
    """Delete the data of the voters that this member has been in the cluster that it has caught up with."""
    where = layout(member.config)
    try:
        for copy in earlier_copies(where):
            if member.state.membership.is_removed(_leaving_id(copy.wal_dir, member.cluster_id)):
                await asyncio.to_thread(Exchange(where).delete_copy, copy.data_dir.name)
                member.log.info("deleted the data that this member had as a voter", path=str(copy.data_dir))
    except OSError as error:
        member.log.warn("failed to delete the data that this member had as a voter", error=error)


def _leaving_id(wal_dir: Path, cluster_id: int) -> int:
    """Return the id of the member of this cluster that has stored the mark, or 0.

    A recovered cluster also lists the old members as removed, but it may lack their last writes.
    """
    with suppress(FileNotFoundError, ValueError):
        return int(read_file(wal_dir / LEAVING_NAME).removeprefix(b"%x " % cluster_id), 16)
    return 0

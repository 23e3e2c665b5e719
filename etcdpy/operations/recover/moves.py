"""`--set-aside` and `--go-back`, which move the data of stopped members without building any."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import NamedTuple
lazy from pathlib import Path

from etcdpy.api.peer.addresses import find_listening
from etcdpy.foundation.paths import is_present
from etcdpy.operations.fencing import files
from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, LogTail
from etcdpy.operations.offline.data_directory import future_owner
from etcdpy.operations.offline.ownership import hand_over
from etcdpy.operations.recover.directory import count_keys
from etcdpy.operations.recover.exchange import Exchange, is_empty_joiner, locked_exchange
from etcdpy.operations.recover.old_members import check_stopped
from etcdpy.operations.recover.replaced import read_copies, read_current
from etcdpy.operations.recover.way_back import Holdings, find_copy, is_in_place
from etcdpy.server.startup.fence import FENCED_NAME, read_cause
from etcdpy.server.startup.unfinished_recovery import RESUME_NAME, unfinished_recovery
from etcdpy.storage import wal
lazy from etcdpy.operations.recover.facts import Facts
lazy from etcdpy.operations.recover.replaced import OldData
lazy from etcdpy.operations.recover.requests import Request
lazy from etcdpy.server.startup.bootstrap import Layout


class Moved(NamedTuple):
    """The result of a move.

    Attributes:
        facts: of the data that was set aside or put back. None if the member had no data.
        kept: where the member's previous data is now. Empty if nothing was moved.
        listening: the peer URLs at which the cluster that has fenced the member may still run.
        keys: the number of keys in the database that was set aside. None if it cannot be read.
    """

    facts: Facts | None
    kept: Sequence[Path]
    listening: str = ""
    keys: int | None = None


class StoppedMember:
    """A locked data directory. All methods raise CommandError and OSError."""

    def __init__(self, layout: Layout, exchange: Exchange, request: Request) -> None:
        self.layout = layout
        self.exchange = exchange
        self._lock_timeout_s = request.member.lock_timeout_s
        self._digest = request.caller.digest

    @property
    def name(self) -> str:
        return str(self.layout.data_dir)

    def read_holdings(self) -> Holdings:
        copies = read_copies(self.layout, self._lock_timeout_s)
        usable = {name: copies[name] for name in self.exchange.usable_copies() if name in copies}
        return Holdings(read_current(self.layout, self._lock_timeout_s), usable)

    def set_aside(self) -> Moved:
        """Keep the member's data as a copy, and forbid it to bootstrap."""
        current = None if is_empty_joiner(self.layout) else read_current(self.layout, self._lock_timeout_s)
        keys = count_keys(self.layout.backend)
        kept_name = self.exchange.new_kept_name()
        if current is not None or not files.is_set_aside(self.layout):
            # A member without data could bootstrap a new cluster. So write the set-aside mark, which forbids
            # that, before the data is moved.
            tail = LogTail(UNKNOWN_HISTORY) if current is None else current.facts.tail
            source_logs = (
                current.record.logs if current and current.record and not current.has_written else ()
            )
            self._hand_over(files.write_set_aside(self.layout, files.SetAside(tail, kept_name, source_logs)))
        elif (mark := files.read_set_aside(self.layout)).cluster_id:  # it may now join any cluster
            self._hand_over(files.write_set_aside(self.layout, mark._replace(cluster_id=0)))
        self.exchange.set_aside(kept_name, self._digest)
        return Moved(None if current is None else current.facts, self._places_of(kept_name), keys=keys)

    def go_back(
        self, target: str, announce: Callable[[str, OldData | None], None], *, checks_peers: bool
    ) -> Moved:
        """Put back a copy, given by its name or cluster id. No recovery made so far will fence it.

        Args:
            announce: is called with the data that will be set aside. That happens before the move, so the
                operator learns of it even if the command crashes.
        """
        holdings = self.read_holdings()
        current = holdings.current
        recovered = {old.facts.cluster_id for old in holdings.all if old.record is not None}
        if current is not None and is_in_place(holdings, target):
            is_fenced = is_present(self.layout.wal_dir / FENCED_NAME)
            self._overrule(self.layout.wal_dir, recovered)
            listening = find_listening(current.members.urls) if is_fenced and checks_peers else ""
            return Moved(current.facts, [], listening)
        if current is not None and checks_peers:
            # The other members of the current cluster must not be running. Without this member, they would
            # lose their quorum, or go on as a second cluster.
            check_stopped(current.members.urls)
        name = find_copy(self.name, holdings, target)
        announce(self.name, current)
        # The undo of `--set-aside` must not let a member serve beside a successor that is still running.
        if target != files.read_set_aside(self.layout).kept_name:
            self._overrule(self.exchange.log_of(name), recovered)
        wal.remove_file(wal.RealFiles(), self.exchange.log_of(name) / FENCED_NAME)
        kept_name = self.exchange.new_kept_name()
        self.exchange.go_back(name, kept_name, self._digest)
        files.remove_set_aside(wal.RealFiles(), self.layout)
        return Moved(holdings.copies[name].facts, self._places_of(kept_name))

    def note_resume_command(self, command: str) -> None:
        """Store the command that the member prints if it refuses to start. An empty text removes it."""
        path = self.layout.data_dir / RESUME_NAME
        if command:
            wal.replace_file(wal.RealFiles(), path, command.encode(errors="replace"))
            self._hand_over(path)
        else:
            wal.remove_file(wal.RealFiles(), path)

    def _overrule(self, wal_dir: Path, cluster_ids: set[int]) -> None:
        """Remove any fence. Exempt the data from its causes, these clusters, and those of its next start."""
        known = cluster_ids.union(read_cause(wal.RealFiles(), wal_dir).by)
        exemptions = files.read_exemptions(wal_dir).with_overruled(known, is_overruling=True)
        self._hand_over(files.write_exemptions(wal.RealFiles(), wal_dir, exemptions))
        wal.remove_file(wal.RealFiles(), wal_dir / FENCED_NAME)

    def _places_of(self, kept_name: str) -> list[Path]:
        return self.exchange.places_of(kept_name) if kept_name else []

    def _hand_over(self, path: Path) -> None:
        hand_over(future_owner(self.layout, ()), path)


@contextmanager
def stopped_members(layouts: Sequence[Layout], request: Request) -> Iterator[list[StoppedMember]]:
    """Lock data directories. Raises CommandError and OSError."""
    timeout_s = request.member.lock_timeout_s
    with ExitStack() as stack:
        exchanges = [stack.enter_context(locked_exchange(layout, timeout_s)) for layout in layouts]
        yield [StoppedMember(*pair, request) for pair in zip(layouts, exchanges, strict=True)]


@contextmanager
def naming_resume_command(members: Sequence[StoppedMember], command: str) -> Iterator[None]:
    """Keep `command` in each directory until the block succeeds. A member that cannot start prints it."""
    for member in members:
        member.note_resume_command(command)
    try:
        yield
    except BaseException:
        for member in members:
            if not (files.is_set_aside(member.layout) or unfinished_recovery(member.layout)):
                member.note_resume_command("")
        raise
    for member in members:
        member.note_resume_command("")

"""`--set-aside` and `--go-back`, which move a stopped member's data without building any."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.utl.data_directory import future_owner
from etcdpy.commands.utl.ownership import hand_over
from etcdpy.commands.utl.recover.old_members import check_stopped
from etcdpy.commands.utl.recover.replaced import Replaced, read_current
from etcdpy.operations.fencing import files
from etcdpy.operations.fencing.sides import History, LogTail
from etcdpy.server.runtime import NS_PER_S
from etcdpy.server.startup.fence import FENCED_NAME
from etcdpy.storage import wal

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.utl.recover.exchange import Exchange
    from etcdpy.commands.utl.recover.facts import Facts
    from etcdpy.commands.utl.recover.replaced import OldData
    from etcdpy.server.startup.bootstrap import Layout

# The mark of `--set-aside` describes this many entries. Any earlier ones count as writes.
_DESCRIBED_ENTRIES: Final = 10_000


class Moved(NamedTuple):
    """The result of a move.

    Attributes:
        facts: of the data that was set aside or put back. None if the member had no data.
        kept: where the member's previous data is now. Empty if nothing was moved.
    """

    facts: Facts | None
    kept: Sequence[Path]


class WayBack(NamedTuple):
    """A value for `--go-back`, and the data that it restores."""

    target: str
    facts: Facts


def set_aside(layout: Layout, exchange: Exchange, options: Options, command: str) -> Moved:
    """Keep the member's data as a copy, and forbid it to bootstrap. Raises CommandError and OSError."""
    current = read_current(layout, options)
    if current is not None or not files.is_set_aside(layout):
        # The mark comes first, so that no crash leaves an empty member without it.
        hand_over(future_owner(layout, ()), files.write_set_aside(layout, _tail_of(current)))
    kept_name = exchange.new_kept_name()
    exchange.set_aside(kept_name, command)
    return Moved(
        None if current is None else current.facts, exchange.places_of(kept_name) if kept_name else []
    )


def go_back(layout: Layout, exchange: Exchange, options: Options, target: str, command: str) -> Moved:
    """Put back the copy with a name or a cluster id, without its fence. Raises CommandError and OSError."""
    with ExitStack() as stack:
        replaced = Replaced(layout, [], options, stack)
    copies = _usable_copies(replaced, exchange)
    current = replaced.current
    if current is not None and _is_in_place(current, copies, target):
        _revive(layout, layout.wal_dir, current.facts)
        return Moved(current.facts, [])
    if not options.is_set("skip-peer-check"):  # its members would lose their quorum, or split the brain
        check_stopped(replaced.members.urls)
    name = _find_copy(copies, current, target)
    _revive(layout, exchange.log_of(name), copies[name].facts)
    kept_name = exchange.new_kept_name()
    exchange.go_back(name, kept_name, command)
    return Moved(copies[name].facts, exchange.places_of(kept_name) if kept_name else [])


def find_ways_back(replaced: Replaced, exchange: Exchange, kept_name: str) -> list[WayBack]:
    """Return what `--go-back` can restore after the current data is kept. The likeliest comes first."""
    copies = _usable_copies(replaced, exchange)
    if replaced.current is not None and exchange.has_log:
        copies = {kept_name: replaced.current, **copies}
    ways = []
    for name in sorted(copies, key=lambda name: _is_attempt(copies[name], replaced.all)):
        cluster = f"{copies[name].facts.cluster_id:x}"
        is_unique = list(_of_cluster(copies, cluster)) == [name]
        ways.append(WayBack(cluster if is_unique else name, copies[name].facts))
    return ways


def describe(facts: Facts) -> str:
    """Return the cluster and the revision of a member's data."""
    cluster = f"cluster {facts.cluster_id:x}" if facts.cluster_id else "an unknown cluster"
    if facts.revision is None:
        return f"{cluster} at an unknown revision"
    return f"{cluster} at revision {'up to ' if facts.pending_writes else ''}{facts.revision_max}"


def _is_attempt(old: OldData, others: Sequence[OldData]) -> bool:
    """Return whether data comes from a recovery that was never used, or that its members have not joined."""
    if old.record is None:
        return False
    sizes = [len(other.facts.members) for other in others if other.facts.cluster_id in old.record.cluster_ids]
    return not old.has_written or len(old.facts.members) == 1 < max(sizes, default=0)


def _usable_copies(replaced: Replaced, exchange: Exchange) -> dict[str, OldData]:
    by_name = {copy.data_dir.name: old for copy, old in replaced.copies.items()}
    return {name: by_name[name] for name in exchange.usable_copies() if name in by_name}


def _of_cluster(copies: Mapping[str, OldData], target: str) -> dict[str, OldData]:
    return {name: old for name, old in copies.items() if _has_id(old.facts, target)}


def _has_id(facts: Facts, target: str) -> bool:
    """Return whether data belongs to a cluster. An empty member that has bootstrapped only has its id."""
    is_equal = bool(facts.cluster_id) and f"{facts.cluster_id:x}" == target.lower().lstrip("0")
    return is_equal and not facts.is_unused


def _is_in_place(current: OldData, copies: Mapping[str, OldData], target: str) -> bool:
    """Return whether the member has the data of a cluster, and no copy of it is further or different."""
    own = current.facts
    return _has_id(own, target) and all(
        old.facts.last_index <= own.last_index and _history_of(old.facts).matches(_history_of(own))
        for old in _of_cluster(copies, target).values()
    )


def _find_copy(copies: Mapping[str, OldData], current: OldData | None, target: str) -> str:
    if target in copies:
        return target
    found = _of_cluster(copies, target)
    has_rival = current is not None and _has_id(current.facts, target)
    if len(found) == 1 and not has_rival:
        return next(iter(found))
    if found:
        problem = f"this member has several copies of cluster {target}, so give --go-back the name of one"
    else:
        problem = (
            f"--go-back={target} must name a copy that has a log, or its cluster; check --wal-dir too. If "
            "this member has no data of that cluster, use --set-aside, and start it with --join"
        )
    lines = [f"  {name}: {describe(old.facts)}" for name, old in (found or copies).items()]
    if current is not None:
        lines.append(f"  in use: {describe(current.facts)}")
    raise CommandError("\n".join([f"{problem}. Nothing was changed", *lines]))


def _revive(layout: Layout, wal_dir: Path, facts: Facts) -> None:
    """Remove a fence. Going back counts as a write, so that a leftover recovered member sets no new one."""
    now = time.time_ns() / NS_PER_S
    hand_over(future_owner(layout, ()), files.write_went_back(layout, facts.cluster_id, now))
    wal.remove_file(wal.RealFiles(), wal_dir / FENCED_NAME)


def _history_of(facts: Facts) -> History:
    return History(facts.cluster_id, facts.history_id)


def _tail_of(current: OldData | None) -> LogTail:
    if current is None:
        return LogTail(History(0), 0, 0)
    facts = current.facts
    recent = sorted(facts.entries)[-_DESCRIBED_ENTRIES:]
    others = (index for index in recent if facts.entries[index].content and not facts.entries[index].write_id)
    return LogTail(_history_of(facts), facts.member_id, facts.last_index, frozenset(others))

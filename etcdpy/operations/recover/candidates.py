"""Selects the sources of a recovery among all members of a cluster and their backups, for `recover-cluster`.

A script knows all members, but not which of them have data.
"""

import sys
from dataclasses import dataclass
from typing import Final, NamedTuple

from etcdpy.foundation.paths import is_present, size_of
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.recover.description import DescriptionSource, is_description
from etcdpy.operations.recover.requests import SNAPSHOT
from etcdpy.server.member.origin import ORIGIN_NAME

ARCHIVE: Final = "archive"


@dataclass(frozen=True, slots=True)
class Inventory:
    """The data that a script knows of, and the operator's wishes about it.

    Attributes:
        members: their data directories or descriptions.
        own_name, own_data_dir: those of the member to build.
        archive_url: empty if the cluster has no continuous backup.
        takes_best: whether the members' own data competes. Otherwise the snapshot or the archive is restored.
        without, chosen: each names a member, `ARCHIVE` or `SNAPSHOT`. `chosen` may be empty.
    """

    members: tuple[str, ...]
    own_name: str
    own_data_dir: str
    has_snapshot: bool
    archive_url: str
    takes_best: bool
    without: tuple[str, ...]
    chosen: str


class Candidate(NamedTuple):
    """A possible source.

    Attributes:
        source: its name for `recover`.
        is_restored: whether it is a member's data that began with a restore.
    """

    source: str
    has_data: bool = True
    is_restored: bool = False


class NoSource(CommandError):
    """Nothing has the data that the operator has asked for."""


def select_sources(inventory: Inventory) -> tuple[tuple[str, ...], str]:
    """Return the sources, and the one that has to be chosen, if any. Raises CommandError."""
    candidates = _find_candidates(inventory)
    without = inventory.without
    if unknown := set(without) - {*candidates, ARCHIVE}:
        raise CommandError(f"--without={min(unknown)} must name a member or `archive`", EXIT_BAD_ARGUMENTS)
    offered = {name: candidate for name, candidate in candidates.items() if name not in without}
    chosen = inventory.chosen
    if inventory.takes_best:
        names = [name for name, candidate in offered.items() if candidate.has_data or name == chosen]
        if not names:
            raise NoSource("no member has data, and there is no continuous backup. Pass --snapshot=FILE")
    elif SNAPSHOT in offered:
        # The archive is a source too, so that the new revision exceeds its revisions.
        names = [name for name in (SNAPSHOT, ARCHIVE) if name in offered]
        chosen = chosen or SNAPSHOT
    elif ARCHIVE in offered:
        if without:  # whoever leaves out one member expects the data of the others to be used
            raise CommandError("--without needs --recover or --snapshot", EXIT_BAD_ARGUMENTS)
        # After the restore of a snapshot, only the restored members show which timeline is in use.
        names = [*(name for name, candidate in offered.items() if candidate.is_restored), ARCHIVE]
        chosen = chosen or ARCHIVE
    else:
        cause = "it is left out" if ARCHIVE in candidates else "ETCD_BACKUP_URL is not set"
        raise NoSource(
            f"there is no continuous backup to restore, because {cause}. Pass --snapshot=FILE, or --recover "
            "for the members' own data"
        )
    if ARCHIVE in candidates and ARCHIVE in without:
        sys.stderr.write(
            "Warning: the archive is left out. Writes that only it has will be missing, and its revisions "
            "may be reused.\n"
        )
    sources = tuple(dict.fromkeys(offered[name].source for name in names))
    return sources, offered[chosen].source if chosen in offered else chosen


def _find_candidates(inventory: Inventory) -> dict[str, Candidate]:
    """Return the possible sources by the names that `--choose` and `--without` take."""
    candidates = {name: _read_member(name, inventory) for name in inventory.members}
    if inventory.has_snapshot:
        candidates[SNAPSHOT] = Candidate(SNAPSHOT)
    if inventory.archive_url:
        candidates[ARCHIVE] = Candidate(inventory.archive_url)
    return candidates


def _read_member(name: str, inventory: Inventory) -> Candidate:
    if is_description(name):
        described = DescriptionSource(name)
        facts = described.facts
        # A description has no keys, so the member that is built here is read from its directory.
        source = inventory.own_data_dir if name == inventory.own_name else name
        is_restored = described.is_restored and described.in_use and not facts.damage
        return Candidate(source, not facts.is_unused or bool(facts.damage), is_restored)
    layout = resolve_layout(name, "")
    has_database = size_of(layout.backend) > 0
    is_restored = has_database and is_present(layout.wal_dir / ORIGIN_NAME)
    return Candidate(name, is_present(layout.wal_dir) or is_present(layout.backend), is_restored)

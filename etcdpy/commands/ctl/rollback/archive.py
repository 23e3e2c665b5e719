"""Reads the rollback target from a backup archive, after verifying that it belongs to this cluster."""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from etcdpy.commands.commandline.archive_flags import read_cluster_archive, read_time
from etcdpy.commands.ctl.rollback.request import Target
from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix
from etcdpy.operations.backup.catalog import TimelineCatalog, time_text
from etcdpy.operations.backup.errors import BackupError, NotRestorableError, SettingError, WrongKeyError
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.store_reader import StoreReader
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_ERROR, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import certain_revision
from etcdpy.operations.past import ArchivedKeys, find_moment, refusing_other_history
from etcdpy.tools.history.evidence import SAMPLE_KEYS, check_keys
lazy from etcdpy.operations.backup.replay import Replay, replayed  # requires Unix
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.state.mvcc import Store
lazy from etcdpy.tools.history.keys import History, Selection

UNCONFIRMED: Final = (
    "No key confirms that the archive is this cluster's, because the cluster has compacted its revisions and "
    "has none of its keys. The cluster id matches, but any cluster with the same flags has that id."
)


@contextmanager
def open_archive(history: History, options: Options, revision: int) -> Iterator[tuple[Target, ArchivedKeys]]:
    """Yield the target at `--to-time` or `revision`, and its keys. Raises CommandError or EtcdError."""
    with archive_errors():
        if "to-time" in options.given:
            moment = Moment(time_ns=read_time(options, "to-time"))
        else:
            moment = Moment(revision=revision)
        current = history.header().revision
        moment = replace(moment, cluster_revision=current)
        lineage = find_moment(history, read_cluster_archive(options), moment, current)
        timeline = lineage.own
        with refusing_other_history(timeline):
            target = certain_revision(choose_files(lineage.timeline_at(moment), moment), "to-rev")
            is_confirmed = _check_end(history, timeline, target)
            select = partial(read_selected, history.selection)
            verify = partial(check_keys, history, keys_max=SAMPLE_KEYS)
            with closing(
                ArchivedKeys(lineage, moment, select, history.selection.contains, verify)
            ) as archived:
                replay = archived.replay
                is_confirmed |= check_keys(history, replay.store)
                if not is_confirmed:
                    require_named(timeline, options)
                forks = (ancestor.describe() for ancestor in lineage.path_to(moment))
                notes = (*_notes(replay, moment, is_confirmed=is_confirmed), *forks)
                yield Target(replay.revision, timeline.id, notes), archived


@contextmanager
def archive_errors() -> Iterator[None]:
    """Convert a BackupError to a CommandError. Also raises that on a system that cannot replay archives."""
    if not HAS_UNIX_FEATURES:
        raise CommandError(needs_unix("--from-backup"))
    try:
        yield
    except BackupError as error:
        code = EXIT_BAD_ARGUMENTS if isinstance(error, SettingError) else EXIT_ERROR
        raise CommandError(str(error), code) from error


def read_selected(selection: Selection, store: Store) -> Iterator[KeyValue]:
    """Yield the selected keys of a replayed store, in order."""
    return selection.read(StoreReader(store).read)


def require_named(timeline: TimelineCatalog, options: Options) -> None:
    """Refuse a timeline that no key confirms, unless `--timeline` names it. Raises NotRestorableError."""
    if "timeline" not in options.given:
        raise NotRestorableError(f"{UNCONFIRMED} To use it anyway, pass --timeline={timeline.id}")


def _check_end(history: History, timeline: TimelineCatalog, target: int) -> bool:
    """Compare the archive's latest state with the cluster. Return whether the keys confirm a match.

    The latest revision is the one that the cluster is least likely to have compacted.
    """
    end = timeline.newest()
    if end is None or end.revision == target:
        return False
    # Ignore later files that are unreadable or encrypted with another key. The target does not need them.
    with (
        suppress(NotRestorableError, WrongKeyError),
        replayed(timeline, Moment(index=end.index), progress=Progress) as replay,
    ):
        return check_keys(history, replay.store)
    return False


def _notes(replay: Replay, moment: Moment, *, is_confirmed: bool) -> Iterator[str]:
    when = time_text(replay.mark.time_ns)
    yield f"The archive's timeline {replay.timeline.id} had revision {replay.revision} by {when}."
    if moment.time_ns is not None and replay.mark.is_approximate:
        yield "Times near this one are approximate: the member was catching up, so the writes were earlier."
    yield from (f"Warning: {warning}." for warning in replay.time_warnings)
    if not is_confirmed:
        yield UNCONFIRMED

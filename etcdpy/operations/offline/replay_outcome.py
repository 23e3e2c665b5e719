"""Turns a replayed archive into snapshot contents and a report, for restores and `backup export`."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from etcdpy.operations.backup.catalog import Catalog, time_text
from etcdpy.operations.backup.comparison import Accounts, account_changes
from etcdpy.operations.backup.errors import BackupError, StoreError
from etcdpy.operations.backup.format import recorded_retention_s
from etcdpy.operations.backup.newest_accounts import newest_accounts
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.new_member import alarm_warnings, data_of
from etcdpy.operations.offline.revision_bump import default_bump
from etcdpy.server.report.backup_settings import ORIGIN_KEY, SETTINGS_KEY, Origin, Settings
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import BackendError, Bucket
lazy from etcdpy.operations.backup.replay import Replay
lazy from etcdpy.operations.offline.database import Contents


@dataclass(frozen=True, slots=True)
class Outcome:
    """The report on a recovery target: its JSON fields, a one-line description, and additional remarks."""

    fields: dict[str, object]
    moment: str
    remarks: list[str]


def recipients_of(replay: Replay) -> tuple[str, ...]:
    """Return the most recent encryption recipients (public keys) of the replayed timeline."""
    timeline = replay.timeline
    files = (timeline.log.last_header(), *reversed(timeline.bases))
    return next((file.recipients for file in files if file is not None and file.recipients), ())


def safe_revision(catalog: Catalog) -> int:
    """Return a revision higher than any that a client could have seen in any timeline."""
    return catalog.highest_revision() + default_bump()


def bump_to(replay: Replay, revision: int) -> int:
    """Return the `--bump-revision` value that raises the last record's revision to `revision`."""
    last = replay.state.backend.last(Bucket.KEY)
    return revision - (0 if last is None else main_of(last[0]))


@contextmanager
def contents_of(replay: Replay) -> Iterator[Contents]:
    """Yield the buckets for a snapshot, after clearing the old members' NOSPACE alarms."""
    with data_of(replay.state.backend) as data:
        yield data.without_space_alarms().contents


def backup_notes(replay: Replay) -> list[tuple[bytes, bytes]]:
    """Return the rows that record the parent timeline, its encryption and its retention."""
    timeline = replay.timeline
    retention_s = recorded_retention_s(timeline.log.last_header(), timeline.bases[-1])
    origin = Origin(timeline.id, replay.index)
    settings = Settings(bool(recipients_of(replay)), retention_s)
    return [(ORIGIN_KEY, origin.encode()), (SETTINGS_KEY, settings.encode())]


def describe_replay(catalog: Catalog, replay: Replay, extra_warnings: list[str]) -> Outcome:
    """Describe the chosen recovery target, with any warnings."""
    changes, warnings = _compare_accounts(replay)
    warnings += [*_warnings(catalog, replay), *extra_warnings]
    mark = replay.mark
    time = time_text(replay.mark.time_ns)
    # The time may be later than the write: markers are written after a batch of entries or during catch-up.
    is_approximate = mark.is_approximate or mark.index != replay.index
    is_approximate |= replay.timeline.is_time_uncertain(mark.time_ns, mark.index)
    fields: dict[str, object] = {
        "timeline": replay.timeline.id,
        "revision": replay.revision,
        "index": replay.index,
        "time": time,
        "is_time_approximate": is_approximate,
        "account_changes": changes,
        "recipients": recipients_of(replay),
        "warnings": warnings,
    }
    when = f"at or before {time}" if is_approximate else time
    remarks = [f"  {change}" for change in changes or ()]
    if changes:
        remarks.insert(0, "Users or passwords were different then than at the end of the archive:")
    remarks += [f"Warning: {warning}" for warning in warnings]
    if recipients := ",".join(recipients_of(replay)):
        remarks.append(
            f"The archive is encrypted. Its backup stays paused without --backup-recipient={recipients}"
        )
    moment = f"revision {replay.revision} of timeline {replay.timeline.id} (index {replay.index}, {when})"
    return Outcome(fields, moment, remarks)


def _compare_accounts(replay: Replay) -> tuple[list[str] | None, list[str]]:
    """Return the account changes made after the recovery target, and any warnings.

    If later files are unreadable, return None and a warning. The restore does not need those files.
    """
    try:
        return account_changes(Accounts.of(replay.state), newest_accounts(replay, Progress)), []
    except (BackupError, BackendError, OSError) as error:
        return None, [f"users and passwords may have changed since; they could not be compared: {error}"]


def _warnings(catalog: Catalog, replay: Replay) -> Iterator[str]:
    timeline = replay.timeline
    end = timeline.newest()
    for timeline_catalog in catalog.timelines:
        for error in timeline_catalog.problems.values():
            # After a store error, another read of the same file may have succeeded.
            yield str(error) if isinstance(error, StoreError) else f"{error}; it was not used"
    yield from replay.time_warnings
    if replay.mark.is_approximate:
        yield "a member archived these entries while it caught up, so they predate their timestamps"
    if end is not None and end.revision == replay.revision and end.index > replay.index:
        yield (
            "later entries have the same revision, such as lease grants or changes of users; "
            f"--index={end.index} includes them"
        )
    if later := [
        successor.id
        for successor in catalog.timelines[catalog.timelines.index(timeline) + 1 :]
        if successor.bases
    ]:
        yield f"the archive has later timelines: {', '.join(later)}"
    start = timeline.timeline
    for parent in catalog.timelines:
        if parent.id == start.parent and parent.highest_revision() > start.start_revision:
            yield f"timeline {parent.id} has writes that this one, which has branched from it, lacks"
    yield from alarm_warnings(replay.state.backend.items(Bucket.ALARM))

"""Fills the plan of a rollback, from the cluster's history, the archive or a snapshot."""

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.changes.steps import UNCHANGED, before_writing
from etcdpy.commands.ctl.from_snapshot import SnapshotClient
from etcdpy.commands.ctl.rollback.request import Target, continuing_command
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.tools.changes.plan import KeyState, Plan, WriteKind
from etcdpy.tools.history.keys import History, content, side_by_side
from etcdpy.tools.rollback.merge import merge
from etcdpy.tools.rollback.own_writes import merge_own_writes
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.rollback.archive import open_archive
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.past import ArchivedKeys, OtherHistory
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.changes.revisions import RunRevisions
lazy from etcdpy.tools.history.evidence import check_selected_keys


def plan_revert(history: History, plan: Plan, run: RunRevisions, options: Options) -> tuple[Target, int]:
    """Plan `--revert`. Return the target, and the revision up to which the plan knows all writes."""
    history.check_past("revert", run.last)
    if len(run.spans) > 1:
        return Target(run.before), _plan_spans(history, plan, run)
    with _open_target(history, options, run.before) as (target, archived):
        befores = history.pairs(run.before) if archived is None else archived.pairs()
        afters = history.pairs(run.last)
        if archived is not None and not history.has(run.last):
            befores, afters = archived.advance(run.last)
        current = history.header().revision
        with Progress("Comparing", in_bytes=False):
            merge(plan, befores, afters, history.pairs(current))
    return target, current


def _plan_spans(history: History, plan: Plan, run: RunRevisions) -> int:
    current = history.header().revision
    try:
        with before_writing(), Progress("Comparing", in_bytes=False):
            merge_own_writes(history, plan, run, current)
    except CompactedError:
        raise CommandError(
            f"revision {run.before}, which has the old values, has been compacted. If there is an archive, "
            "pass --from-backup, and revert each span between the commas alone, the newest first. "
            f"{UNCHANGED}"
        ) from None
    return current


def plan_rollback(history: History[CommandClient], plan: Plan, options: Options) -> tuple[Target, int, int]:
    """Plan `--to-rev`, `--to-time` or `--from-snapshot`.

    Return the target, the baseline, and the revision up to which the plan knows all writes.
    """
    began = history.header().revision  # read this first, so that writes during a long replay are kept
    history.check_past("unchanged-since", options.number("unchanged-since"))
    if "from-snapshot" in options.given:
        baseline = options.number("unchanged-since") or began
        return _plan_from_snapshot(history, plan, baseline, options), baseline, baseline
    history.check_past("to-rev", options.number("to-rev"))
    with _open_target(history, options, options.number("to-rev")) as (target, archived):
        baseline = _find_baseline(history, target, began, options)
        thens = history.pairs(target.revision) if archived is None else archived.pairs()
        if archived is None or history.has(baseline):
            _compare(plan, thens, history.pairs(baseline))
            return target, baseline, baseline
        _compare(plan, *archived.advance(baseline))
        return target, baseline, _record_compacted_writes(history, plan, archived)


def _plan_from_snapshot(history: History, plan: Plan, baseline: int, options: Options) -> Target:
    """Compare the snapshot with the baseline. The two may count their revisions independently."""
    selection = history.selection
    with before_writing(), closing(SnapshotClient(options, selection.start, selection.end)) as client:
        saved = History(client, selection)
        newest = saved.header().revision
        revision = options.number("to-rev") or newest
        if revision > newest or not saved.has(revision):
            raise CommandError(
                f"the snapshot lacks revision {revision}: it has {saved.oldest_revision()} to {newest}"
            )
        _compare(plan, saved.pairs(revision), history.pairs(baseline))
        notes = [f"The old values come from the snapshot {printable(options.text('from-snapshot'))}."]
        # A plan that only creates keys loses nothing, whichever cluster the snapshot is of.
        if plan.count(KeyState.PENDING) > plan.count(KeyState.PENDING, WriteKind.CREATE):
            notes += _check_cluster(history, saved, revision, options)
    return Target(revision, notes=tuple(notes))


def _check_cluster(history: History, saved: History, revision: int, options: Options) -> Iterator[str]:
    """Refuse a snapshot that the cluster's keys do not confirm, or yield a warning if it is allowed."""
    try:
        if check_selected_keys(history, saved, revision):
            return
        text = "none of these keys confirms that the snapshot is this cluster's"
    except OtherHistory as error:
        text = f"the snapshot is not of this cluster's history: {error}"
    if not options.is_set("allow-other-cluster"):
        raise CommandError(f"{text}. --allow-other-cluster uses it anyway")
    yield f"Warning: {text}."


def _compare(plan: Plan, thens: Iterator[KeyValue], nows: Iterator[KeyValue]) -> None:
    with Progress("Comparing", in_bytes=False):
        for key, then, now in side_by_side(thens, nows):
            if content(then) != content(now):
                plan.add(key, then, now)


def _record_compacted_writes(history: History, plan: Plan, archived: ArchivedKeys) -> int:
    """Record the writes that a watch can no longer report. Return the revision at which one can take over."""
    end = archived.replay_rest(plan.record, plan.record_differences)
    if history.has(end):
        return end
    current = history.header().revision
    plan.record_differences(archived.pairs(), history.pairs(current))
    sys.stderr.write(
        f"Warning: the replay has ended at revision {end}, which the cluster has compacted. "
        "A key that was created and deleted again after it counts as unchanged.\n"
    )
    return current


@contextmanager
def _open_target(
    history: History, options: Options, revision: int
) -> Iterator[tuple[Target, ArchivedKeys | None]]:
    """Yield the target, and its keys if they come from the archive."""
    if "from-backup" in options.given:
        with open_archive(history, options, revision) as found:
            yield found
        return
    try:
        yield Target(revision), None
    except CompactedError:
        role = ", which has the old values," if "revert" in options.given else ""
        raise CommandError(
            f"revision {revision}{role} has been compacted; the oldest available revision is "
            f"{history.oldest_revision()}. If there is an archive, pass --from-backup. {UNCHANGED}"
        ) from None


def _find_baseline(history: History[CommandClient], target: Target, began: int, options: Options) -> int:
    """Return the revision after which written keys are left alone."""
    if "unchanged-since" not in options.given:
        baseline = max(began, target.revision)
        if "from-backup" in options.given and not history.has(baseline):
            # Repeating the command could fail again. The suggested one reads the baseline from the archive.
            raise CommandError(
                f"the cluster has compacted revision {baseline}, at which this command began. {UNCHANGED}. "
                "To roll back and keep the writes since then:\n"
                f"  {continuing_command(history.client.options, history.selection, target, baseline)}"
            )
        return baseline
    baseline = options.number("unchanged-since")
    if baseline < target.revision:
        text = f"--unchanged-since={baseline} is before revision {target.revision}, the rollback target"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    return baseline

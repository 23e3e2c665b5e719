"""The guards of `apply` for pipelines: `--max-deletes` and `--unchanged-since`.

With `--unchanged-since`, the file is compared with that revision, so the plan is the one that was reviewed.
Each later write that contradicts the file marks its key as modified.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.ctl.changes.history import net_events
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.changes.problems import Problem
from etcdpy.commands.ctl.changes.report import count_text
from etcdpy.commands.ctl.history.past_events import PastEvents
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.changes.history import History
    from etcdpy.commands.ctl.changes.plan import Plan

NAMED_KEYS_MAX: Final = 3


def check_guard_flags(options: Options) -> None:
    """Raise CommandError if a guard has an invalid value."""
    if options.number("max-deletes") < 0:
        raise CommandError("--max-deletes must not be negative", EXIT_BAD_ARGUMENTS)
    if "unchanged-since" in options.given and options.number("unchanged-since") < 1:
        raise CommandError("--unchanged-since must be a revision, 1 or higher", EXIT_BAD_ARGUMENTS)


def record_later_writes(history: History, plan: Plan, baseline: int, current: int) -> None:
    """Record the writes between two revisions. `PlanWatch` might report them after the first transaction."""
    selection = history.selection
    events = PastEvents(history)
    request = pb.WatchCreateRequest(key=selection.start, range_end=selection.end, start_revision=baseline + 1)
    for event in events.read([request], current):
        plan.record(event)
    # A compaction at a watch's first revision can hide deletions. Reading the baseline then fails.
    if not (events.is_confirmed and history.has(baseline)):
        for event in net_events(history.pairs(baseline), history.pairs(current)):
            plan.record(event)


def find_objections(plan: Plan, options: Options) -> Iterator[Problem]:
    """Yield the objection of each guard that the plan violates."""
    deletions = plan.count(KeyState.PENDING, WriteKind.DELETE)
    allowed = options.number("max-deletes")
    if "max-deletes" in options.given and deletions > allowed:
        text = f"this would delete {count_text(deletions, 'key')}, and --max-deletes allows {allowed:,}"
        yield Problem("max-deletes", text)
    if "unchanged-since" in options.given and (modified := plan.count(KeyState.MODIFIED)):
        names = ", ".join(map(key_label, islice(plan.keys(KeyState.MODIFIED), NAMED_KEYS_MAX)))
        more = f" and {modified - NAMED_KEYS_MAX:,} more" if modified > NAMED_KEYS_MAX else ""
        yield Problem(
            "unchanged-since",
            f"{names}{more} changed after --unchanged-since={options.number('unchanged-since')}; "
            "update the file, and review a new dry run",
        )

"""`lost-writes`, which lists the writes that a failover has dropped, and replays them like a rollback."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import ClassVar

from etcdpy.commands.commandline.parser import value_text
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.report import SKIPS
from etcdpy.commands.ctl.flags import LOST_WRITES
from etcdpy.commands.ctl.printed_commands import ctl_command
from etcdpy.commands.ctl.rollback.command import carry_out
from etcdpy.commands.ctl.rollback.report import RollbackReport
from etcdpy.commands.ctl.rollback.request import Target, check_problems
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.file_errors import FILE_ERRORS
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.state.usage.labels import hex_label, key_label
from etcdpy.tools.changes.limits import ONE_BY_ONE
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.lost_writes import LostWrites
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options


def lost_writes(arguments: Sequence[str], options: Options) -> None:
    check_problems([(len(arguments) != 1 or not arguments[0], "lost-writes needs one data directory")])
    errors = steps.planning_errors(LostWritesReport.restart_advice)
    with closing(steps.open_writing_client(options)) as client, errors, closing(Plan()) as plan:
        history = History(client, Selection(b"", is_prefix=True))
        uncertain = KeyState.PENDING if options.is_set("create-uncertain") else KeyState.UNCERTAIN
        try:
            lost = LostWrites(history, plan, arguments[0], options.text("wal-dir"), uncertain)
        except (*FILE_ERRORS, UnreadableEntry) as error:
            raise CommandError(f"cannot read {arguments[0]}: {error}") from error
        report = LostWritesReport(history, plan, lost, options)
        if options.is_set("replay"):
            steps.check_sizes(history, plan, ONE_BY_ONE)
            carry_out(history, plan, report, lost.current, options)
        else:
            report.show_preview(0, is_asking=False)
            report.show_result("listed", 0, ())


class LostWritesReport(RollbackReport):
    """Prints every lost write, also before the question, in place of the keys that a rollback lists."""

    done = "Replayed"
    incomplete = "The replay is incomplete"
    restart_advice = "run the command again"
    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.MODIFIED: ("modified", "modified", "Written or deleted since the failover"),
        KeyState.UNCERTAIN: ("uncertain", "uncertain", "Perhaps deleted since, which a compaction hides"),
    }

    def __init__(self, history: History[CommandClient], plan: Plan, lost: LostWrites, given: Options) -> None:
        flags = (flag.name for flag in LOST_WRITES if flag.name in given.given - {"dry-run"})
        words = (f"--{name}={value_text(given.values[name])}" for name in flags)
        command = ctl_command(history.client.options, "lost-writes", *words, "--", lost.name)
        notes = (*lost.notes, *(f"Lost, and never replayed: {request}" for request in lost.others))
        super().__init__(history, plan, Target(lost.fork, notes=tuple(map(printable, notes))), 0, command)
        self._lost = lost
        self._options = given

    def find_omissions(self) -> Iterator[Problem]:
        for kind, count, text in (
            ("modified", self.plan.count(KeyState.MODIFIED), "keys that have changed since the failover"),
            ("uncertain", self.plan.count(KeyState.UNCERTAIN), "keys that only --create-uncertain creates"),
            ("accounts", len(self._lost.others), "changes of users, roles or v2 keys to repeat by hand"),
        ):
            if count and not self._options.is_set(f"skip-{kind}"):
                yield Problem(kind, f"{text}: {count:,}; --skip-{kind} leaves them out")

    _find_skips = find_omissions

    def _list_writes(self, keys_max: int | None) -> None:
        label = hex_label if self.printer.hex else key_label
        for revision, key, value, is_committed in self._lost.writes:
            shown = f" = {label(value)}" if value is not None and self._options.is_set("values") else ""
            remark = f"revision {revision or 'unknown'}{'' if is_committed else ', perhaps not acknowledged'}"
            self.say(f"{'delete' if value is None else 'put':<10}{label(key)}{shown} ({remark})\n")

    def _title(self) -> str:
        return f"{count_text(len(self._lost.writes), 'lost write')} in {printable(self._lost.name)}. Replay"

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        writes = [write._asdict() for write in self._lost.writes]
        return {**super()._json_head(status, counts), "writes": writes, "accounts": self._lost.others}

"""The command `switchover`, which makes the named members the only voters."""

import sys
from collections.abc import Sequence
from contextlib import closing
from textwrap import shorten
from typing import Final

from etcdpy.client.errors import EtcdError
from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.report import cluster_fields, cluster_lines
from etcdpy.commands.ctl.changes.steps import UNCHANGED, ask, has_terminal
from etcdpy.commands.ctl.client import CommandClient, open_quiet_client
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.tools.switchover.cluster import Cluster
from etcdpy.tools.switchover.plan import Goal, Refusal, Step
from etcdpy.tools.switchover.runner import Switchover
lazy from etcdpy.operations.invocation.options import Options

_TEXTS: Final = {
    "await": "Wait for {name}, which {problem}",
    "promote": "Promote {name}",
    "move-leader": "Move the leadership to {name}",
    "await-clients": "Wait {seconds:g} s for clients that follow the member list (--client-wait)",
    "demote": "Turn {name} into a read replica",
    "remove": "Remove {name} for good: {problem}{obstacle}",
    "await-replica": "Wait until {name} works as a replica",
}
_CONTINUE: Final = "The switchover is incomplete. Once all members work, run the same command again"


def switchover(arguments: Sequence[str], options: Options) -> None:
    """Print the plan, ask, and carry it out."""
    if not arguments:
        raise CommandError("switchover needs the names of all members that should vote", EXIT_BAD_ARGUMENTS)
    goal = Goal(list(dict.fromkeys(arguments)), options.is_set("remove-unreachable"))
    with closing(open_quiet_client(options, authenticate=False)) as client:
        client.printer.require_format("simple", "json")
        report = _Report(client)
        seconds = (max(options.seconds("client-wait"), 0), options.seconds("timeout"))
        run = Switchover(Cluster(client, goal.names), goal, *seconds, report.show_progress)
        status = "refused"
        try:
            run.prepare()
            is_asking = bool(run.steps) and not (options.is_set("yes") or options.is_set("dry-run"))
            report.show_plan(run, is_asking=is_asking)
            if is_asking:
                ask(client.options)
            if not options.is_set("dry-run"):
                status = "incomplete"
                client.caller.on_failure = None  # members now close their ports as planned
                run.run()
        except (EtcdError, Refusal) as error:
            report.show_result(run, status, str(error))
            raise CommandError(f"{error}. {UNCHANGED if status == 'refused' else _CONTINUE}") from error
        report.show_result(run, "dry-run" if options.is_set("dry-run") else "done")


class _Report:
    """Prints the plan, the progress and the result. With JSON, the result includes the plan."""

    def __init__(self, client: CommandClient) -> None:
        self._client = client
        self._is_json = client.printer.format == "json"
        self._plan: list[Step] = []
        self._recent: list[str] = []

    def _describe(self, step: Step) -> str:
        seconds = self._client.options.seconds("client-wait")
        return printable(_TEXTS[step.action].format(seconds=seconds, **step.member._asdict()))

    def show_plan(self, run: Switchover, *, is_asking: bool) -> None:
        self._plan = run.steps
        lines = [*cluster_lines(self._client), *map(self._describe, run.steps)]
        if len({member.name for member in run.members if not member.is_learner} | set(run.goal.names)) == 2:
            lines.append("While there are two voters, the cluster needs both.")
        if not self._is_json:
            write("\n".join(lines) + "\n", may_exit=False)
        elif is_asking and has_terminal():
            sys.stderr.write("\n".join(lines) + "\n")

    def show_progress(self, event: Step | Exception) -> None:
        text = f"{self._describe(event)} ..." if isinstance(event, Step) else printable(f"Waiting: {event}")
        line = shorten(text, 160)  # an error of the client lists every endpoint
        if not self._is_json and line not in self._recent:  # a retry repeats a step and its error
            self._recent = [*self._recent[-1:], line]
            sys.stderr.write(f"{line}\n")

    def show_result(self, run: Switchover, status: str, error: str | None = None) -> None:
        found = {
            "voters": [member.name for member in run.members if not member.is_learner],
            "replicas": [member.name for member in run.members if member.is_learner and not member.problem],
            "problems": [f"{member.name} {member.problem}" for member in run.members if member.problem],
        }
        if self._is_json:
            steps = [
                {"action": step.action, "member": step.member.name, "text": self._describe(step)}
                for step in self._plan
            ]
            result = {"status": status, **cluster_fields(self._client), "error": error, "steps": steps}
            write(json_text(result | found) + "\n", may_exit=False)
        elif status == "done":
            for kind in filter(found.get, found):
                write(f"{kind.title()}: {printable(', '.join(found[kind]))}\n", may_exit=False)

"""Carries out a switchover. It plans again after each step, so a lost response needs no special case."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from etcdpy.client.errors import EtcdError, InvalidArgument, PermissionDenied, Unauthenticated, Unavailable
from etcdpy.tools.switchover.plan import Goal, Member, Refusal, Step, plan_switchover
lazy from etcdpy.tools.switchover.cluster import Cluster

PAUSE_S: Final = 0.5


@dataclass(slots=True)
class Switchover:
    """One run. Its methods raise EtcdError or Refusal if a step makes no progress within the timeout."""

    cluster: Cluster
    goal: Goal
    client_wait_s: float
    timeout_s: float
    report: Callable[[Step | Exception], None]  # receives each step as it begins, and each reason to wait
    members: list[Member] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    _confirmed: set[tuple[str, int]] = field(default_factory=set)
    _waiting_since: float | None = None

    def prepare(self) -> None:
        """Wait until the first step is possible. `run` removes only the voters that `steps` names then."""
        self._retry(self._plan, EtcdError)
        self._confirmed = {(step.action, step.member.id) for step in self.steps}

    def run(self) -> None:
        """Take steps until none is left."""
        while self.steps:
            self._retry(self._advance, EtcdError, Refusal)

    def _plan(self) -> None:
        self.members = self.cluster.look()
        self.steps = plan_switchover(self.members, self.goal)
        if self.steps and (first := self.steps[0].action) in ("await", "await-replica"):
            late = [member for action, member in self.steps if action == first]
            raise Unavailable("; ".join(f"{member.name} {member.problem}" for member in late))

    def _advance(self) -> None:
        self._plan()
        if not self.steps:
            return
        step = self.steps[0]
        action, member = step
        if action in ("demote", "remove") and (action, member.id) not in self._confirmed:
            raise Refusal(f"{member.name} {member.problem or 'has changed since the plan was shown'}")
        if action == "await-clients":
            if self._waiting_since is None:
                self._waiting_since = time.monotonic()
                self.report(step)
            time.sleep(min(PAUSE_S, self.client_wait_s))
            waited_s = time.monotonic() - self._waiting_since
            self.goal = self.goal._replace(has_waited=waited_s >= self.client_wait_s)
            return
        self.report(step)
        self._waiting_since = None
        if action == "promote":
            self.goal = self.goal._replace(has_waited=False)
        elif action == "demote":
            self.goal = self.goal._replace(demoted=self.goal.demoted | {member.name})
        self.cluster.change(step)

    def _retry(self, attempt: Callable[[], None], *passing: type[Exception]) -> None:
        # Members may join one after the other. So the timeout counts separately for each number of steps.
        began_at: dict[int, float] = {}
        while True:
            try:
                return attempt()
            except passing as error:
                is_denied = isinstance(error, InvalidArgument | PermissionDenied | Unauthenticated)
                now = time.monotonic()
                if is_denied or now >= began_at.setdefault(len(self.steps), now) + self.timeout_s:
                    raise
                # Clients may have been unable to read the member list too, so their time starts again.
                self._waiting_since = None
                self.report(error)
            time.sleep(PAUSE_S)

"""Schedules a member's checks of the archive, and tracks damage until a new base replaces the file."""

import math

from etcdpy.operations.backup.archiver.checks import Checks
from etcdpy.operations.backup.errors import BackupError
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.operations.backup.archiver.lifecycle import Lifecycle
lazy from etcdpy.operations.backup.archiver.report import Reporter
lazy from etcdpy.operations.backup.archiver.survey import Survey
lazy from etcdpy.operations.backup.format import Damage

# A check that failed to reach the store is retried after this fraction of the check interval.
RETRY_SHARE = 1 / 60


class Audit:
    """Checks the archive when the member finds its timeline, after each repair, and periodically.

    Attributes:
        damage: a damaged file that no base has replaced yet.
        damaged_at: when the damage was found, on the member's clock.
    """

    def __init__(self, environment: Environment, report: Reporter, lifecycle: Lifecycle) -> None:
        self._environment = environment
        self._member = environment.member
        self._report = report
        self._lifecycle = lifecycle
        self.reset()

    def reset(self) -> None:
        """Discard the recorded damage and the progress of the checks, and make the next check due."""
        limits = self._environment.limits
        member = self._member
        self._checks = Checks(
            self._environment.archive,
            limits.read_requests_max,
            limits.read_bytes_max,
            lambda: member.is_stopped,
        )
        self.damage: Damage | None = None
        self.damaged_at = math.inf
        self._due_at = -math.inf
        self._is_lasting = False

    @property
    def replaceable(self) -> Damage | None:
        """The damage that a new base might repair. None if one was tried in vain (a stray file, say)."""
        return None if self._is_lasting else self.damage

    def tick(self, survey: Survey) -> None:
        if survey.base is None or self.replaceable is not None or self._lifecycle.is_running("check"):
            return
        if self._member.clock() >= self._due_at:
            self._due_at = self._member.clock() + self._environment.limits.check_s
            self._lifecycle.start("check", self._check(self._checks, survey))

    def add(self, damage: Damage) -> None:
        """Record a damaged file."""
        self._report.damage_found(damage)
        if self.damage is None or self.damage.index < damage.index:
            self.damage = damage
            self.damaged_at = min(self.damaged_at, self._member.clock())

    def base_found(self, survey: Survey) -> None:
        if self.damage is None or survey.base is None:
            return
        if survey.base.index > self.damage.index:
            self._report.damage_replaced(self.damage, survey.base)
            self.reset()
        elif survey.base.damage == self.damage and not self._is_lasting:
            self._is_lasting = True
            self._report.damage_lasts(self.damage)

    async def _check(self, checks: Checks, survey: Survey) -> None:
        check_s = self._environment.limits.check_s
        try:
            damage = await self._environment.in_thread(checks.run, survey)
        except BackupError as error:
            self._due_at = min(self._due_at, self._member.clock() + RETRY_SHARE * check_s)
            self._report.failed("check the archive", error)
            return
        if checks is self._checks:
            self._report.checked(has_read_all=damage is None and checks.has_read_all)
            if self._is_lasting and damage != self.damage:
                self.reset()  # the next check finds any remaining damage
            elif self.damage is not None and self._is_lasting:
                self._report.damage_lasts(self.damage)
            elif damage is not None:
                self.add(damage)

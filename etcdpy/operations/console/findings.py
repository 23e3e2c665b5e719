"""Runs the `etcdpyctl doctor` checks for the console's cluster page.

The checks block, so they run in threads. The local member is read directly, because it may be unable to
connect to its own advertised URL.
"""

import asyncio
import math
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from etcdpy.foundation import threads
from etcdpy.net.tasks import cancel_all
from etcdpy.operations.console.member_calls import client_tls
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.operations.console.local_source import LocalSource
lazy from etcdpy.operations.doctor.gathering import gather
lazy from etcdpy.operations.doctor.observations import TlsPort
lazy from etcdpy.operations.doctor.report import DoctorReport, plain_command, report_json, safe_text
lazy from etcdpy.operations.doctor.rules import judge
lazy from etcdpy.operations.doctor.sources import Access

STEP_S: Final = 2.0
EXAMINATIONS_MAX: Final = 2
# How long to cache the results of TLS probes without a client certificate. Members log every rejected probe.
HANDSHAKES_S: Final = 60.0
# Each test write is an entry in the log. After they have all committed, they pause for this long.
WRITES_PAUSE_S: Final = 60.0


class Findings:
    """Runs the doctor checks with the caller's token. Concurrent callers with the same token share a run.

    Args:
        families: returns the metrics of this member.
    """

    def __init__(self, config: Config, member: MemberView, families: Callable[[], Iterable[Family]]) -> None:
        self._config = config
        self._member = member
        self._families = families
        self._running: dict[str | None, asyncio.Task[DoctorReport]] = {}
        self._slots = asyncio.Semaphore(EXAMINATIONS_MAX)
        self._ports: dict[str, TlsPort | None] = {}
        self._ports_since = -math.inf
        self._written_at = -math.inf

    async def report(self, token: str | None) -> DoctorReport:
        """Return the report of a running or a new examination."""
        if token not in self._running:
            task = asyncio.create_task(self._run(token))
            self._running[token] = task
            task.add_done_callback(lambda _: self._running.pop(token))
        return await asyncio.shield(self._running[token])

    async def close(self) -> None:
        """Stop waiting for running checks. Their threads exit when their timeouts expire."""
        await cancel_all(self._running.values())

    async def _run(self, token: str | None) -> DoctorReport:
        async with self._slots:
            if time.monotonic() - self._ports_since > HANDSHAKES_S:
                self._ports = {}
                self._ports_since = time.monotonic()
            return await asyncio.wrap_future(threads.start(self._examine, asyncio.get_running_loop(), token))

    def _examine(self, loop: asyncio.AbstractEventLoop, token: str | None) -> DoctorReport:
        local = LocalSource(self._config, self._member, self._families, loop, STEP_S)
        tls = client_tls(self._config)
        settings = Settings(endpoints=(local.url,), token=token, tls=tls, timeout=STEP_S, dial_timeout=STEP_S)
        tries_writes = time.monotonic() - self._written_at > WRITES_PAUSE_S
        access = Access(settings, uses_certificate_user=False, ports=self._ports, tries_writes=tries_writes)
        seen = gather(access, local)
        writes = [member.contact.write for member in seen.members if member.contact and member.contact.write]
        if writes and not any(write.error for write in writes):
            self._written_at = time.monotonic()
        return judge(seen)


def findings_json(report: DoctorReport, login: list[str]) -> dict[str, Any]:
    """Return doctor's JSON, in which each finding also has its `advice`. Commands get the flags `login`."""
    result: dict[str, Any] = report_json(report, partial(plain_command, *login))
    for fields, finding in zip(result["findings"], report.findings, strict=True):
        fields["advice"] = safe_text(finding.advice)
    return result

"""The `/health`, `/livez` and `/readyz` endpoints, for load balancers and Kubernetes.

`/health` returns one result as JSON. `/livez` and `/readyz` run named checks, each of which also has its own
path. A member is live if it can read its own data, and ready if it can serve clients.
`/readyz?rollout` adds a check to etcd's: that the next member of a rolling restart may stop.
"""

import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass

from etcdpy.api.callbacks import result_of
from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.foundation.metrics import Family, labels
from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import allow_method, error_response
from etcdpy.server.apply.alarms import CORRUPT, name_of
from etcdpy.server.interfaces.errors import FlushStalled, NoLeader, ServerError
from etcdpy.state.mvcc import MvccError
from etcdpy.storage.backend import READ_ERRORS, BackendError
lazy from etcdpy.api.rpc.grpc.member_view import MemberView

type Check = Callable[[], Awaitable[str]]

LIVEZ = "livez"
READYZ = "readyz"
ROLLOUT = "rollout"
NOT_FOR_LEARNERS = "not supported for learner"
_READ_ERRORS: tuple[type[Exception], ...] = (MvccError, BackendError, *READ_ERRORS)


@dataclass(slots=True)
class _CheckResults:
    """Results of one check: how often it has passed and failed, and the last result."""

    successes: int = 0
    errors: int = 0
    is_passing: bool = True


def health_response(reason: str) -> Response:
    """Return the response of `/health`; an empty reason means healthy."""
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
    return error_response(503, body) if reason else Response(200, body)


class HealthEndpoints:
    """Health endpoints of one member, and their metrics.

    Args:
        is_port_open: returns whether the client port answers requests. The metrics port does so earlier.
        awaited_voters: returns the ids of the peers for which a rolling restart must wait.
    """

    def __init__(
        self,
        member: MemberView,
        is_port_open: Callable[[], bool],
        awaited_voters: Callable[[], Sequence[int]],
    ) -> None:
        self._member = member
        self._is_port_open = is_port_open
        self._awaited_voters = awaited_voters
        self._successes = 0
        self._failures = 0
        self._checks: dict[str, dict[str, Check]] = {
            LIVEZ: {"serializable_read": self._read_serializable},
            READYZ: {
                "data_corruption": self._check_corruption,
                "serializable_read": self._read_serializable,
                "linearizable_read": self._read_linearizable,
                "non_learner": self._check_not_learner,
            },
        }
        self._results: dict[tuple[str, str], _CheckResults] = {}

    def routes(self) -> Iterator[tuple[str, Handler]]:
        """Yield the paths and their handlers."""
        yield "/health", allow_method(self._health)
        for kind, checks in self._checks.items():
            yield f"/{kind}", allow_method(self._handler(kind, checks))
            for name, check in checks.items():
                yield f"/{kind}/{name}", allow_method(self._handler(kind, {name: check}))

    def families(self) -> Iterator[Family]:
        """Yield the metrics of the health checks."""
        name = "etcd_server_health_"
        yield Family.single(
            name + "success", "counter", "The total number of successful health checks", self._successes
        )
        yield Family.single(
            name + "failures", "counter", "The total number of failed health checks", self._failures
        )
        latest = Family("etcd_server_healthcheck", "gauge", "The result of each kind of healthcheck.")
        totals = Family(
            "etcd_server_healthchecks_total", "counter", "The total number of each kind of healthcheck."
        )
        for (kind, check), results in sorted(self._results.items()):
            latest.add(int(results.is_passing), labels(type=kind, name=check))
            for status, count in (("success", results.successes), ("error", results.errors)):
                if count:
                    totals.add(count, labels(type=kind, name=check, status=status))
        yield from (latest, totals)

    # /health

    async def _health(self, request: Request) -> Response:
        query = request.query
        excluded = set(query.get("exclude", ()))
        reason = await self._health_error(excluded, query.get("serializable", [""])[0] == "true")
        if reason:
            self._failures += 1
        else:
            self._successes += 1
        return health_response(reason)

    async def _health_error(self, excluded: set[str], serializable: bool) -> str:
        """Return why the member is not healthy, or an empty string. The order of the checks is etcd's."""
        for alarm in self._member.state.alarms.list():
            name = name_of(alarm.alarm)
            if name not in excluded:
                return f"ALARM {'UNKNOWN' if name.isdigit() else name}"
        if not serializable and self._damage():
            return f"DAMAGED: {self._damage()}"
        if not serializable and self._member.guard.is_stalled:
            return "FLUSH STALLED"
        if not serializable and self._member.refusal:
            return f"HISTORY MISMATCH: {self._member.refusal}"
        if not serializable and not self._member.leader_id:
            return "RAFT NO LEADER"
        error = await (self._read_serializable() if serializable else self._read_linearizable())
        return f"RANGE ERROR:{error}" if error else ""

    # /livez and /readyz

    def _handler(self, kind: str, checks: dict[str, Check]) -> Handler:
        async def handler(request: Request) -> Response:
            excluded = set(request.query.get("exclude", ()))
            has_rollout = kind == READYZ and ROLLOUT in request.query
            requested = checks | {ROLLOUT: self._check_rollout} if has_rollout else checks
            lines = []
            is_passing = True
            for name, check in requested.items():
                # A member that fails another check may not know the voters yet.
                if name in excluded or (name == ROLLOUT and not is_passing):
                    continue
                error = await check()
                self._record(kind, name, error)
                is_passing = is_passing and not error
                lines.append(f"[-]{name} failed: {error}\n" if error else f"[+]{name} ok\n")
            report = "".join(lines)
            if not is_passing:
                return error_response(503, report)
            text = f"{report}ok\n" if "verbose" in request.query else "ok\n"
            return Response(200, text, headers={"X-Content-Type-Options": "nosniff"})

        return handler

    def _record(self, kind: str, name: str, error: str) -> None:
        results = self._results.setdefault((kind, name), _CheckResults())
        results.is_passing = not error
        if error:
            results.errors += 1
        else:
            results.successes += 1

    # The checks return an error text, or an empty string if they pass.

    async def _read_serializable(self) -> str:
        return self._read_key(self._member.clock())

    def _read_key(self, arrived: float) -> str:
        """Read a key as a health check. As in etcd, the metrics count this as a Range request."""
        member = self._member
        began = member.clock()
        try:
            # A damaged member is alive: a restart would not help, and would interrupt its repair.
            if member.state.damage.is_healthy:
                member.state.store.get(b"\0")
        except _READ_ERRORS as error:
            member.metrics.range_ended(arrived, began, member.clock(), success=False)
            return str(error) if member.guard.explain(error) is error else ""
        member.metrics.range_ended(arrived, began, member.clock())
        return ""

    async def _read_linearizable(self) -> str:
        member = self._member
        arrived = self._member.clock()
        if member.refusal or self._damage():
            return member.refusal or self._damage()
        if member.is_read_replica and not member.leader_id:  # the read would fail only after its timeout
            return to_rpc_error(NoLeader()).message
        if (
            member.guard.is_stalled
        ):  # the list of checks is etcd's, and this one stands for "can serve clients"
            return to_rpc_error(FlushStalled()).message
        error: Exception | None = await result_of(member.confirm_read)
        if error is not None:
            member.metrics.requests.observe("range", member.clock() - arrived, success=False)
            return to_rpc_error(error).message if isinstance(error, ServerError) else str(error)
        return self._read_key(arrived)

    async def _check_corruption(self) -> str:
        if self._member.state.alarms.is_active(CORRUPT):
            return f"alarm activated: {name_of(CORRUPT)}"
        return self._damage()

    def _damage(self) -> str:
        refusal = self._member.guard.refusal
        return "" if refusal is None else to_rpc_error(refusal).message

    async def _check_not_learner(self) -> str:
        """Let a read replica pass. `linearizable_read` fails until it has caught up, and if it is cut off."""
        member = self._member
        return NOT_FOR_LEARNERS if member.is_learner and not member.is_read_replica else ""

    async def _check_rollout(self) -> str:
        if not self._is_port_open():
            return "the client port is not open yet"
        awaited = ", ".join(f"{voter:x}" for voter in self._awaited_voters())
        return f"not yet connected in both directions with the members {awaited}" if awaited else ""

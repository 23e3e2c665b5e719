"""Endpoints for debugging: `/debug/vars`, `/debug/pprof/` and `/config/local/log`."""

import asyncio
import json
import sys
from collections.abc import Callable, Iterator, Mapping

from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.logs.outputs import BadLogSetting
from etcdpy.config.sources import hide_secrets
from etcdpy.foundation.systems.limits import descriptor_limit
from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import JSON, allow_method, error_response
lazy from etcdpy.api.rpc.http import profiles

PPROF = "/debug/pprof/"
PROFILE_SECONDS = 30.0
HEAP_SECONDS = 5.0
LOG_BODY_BYTES_MAX = 4096
_KINDS = {
    "allocs": "the same as heap",
    "cmdline": "the command line, without passwords",
    "goroutine": "stacks of all tasks and threads",
    "heap": "memory allocated during ?seconds=N (5) and still in use, by location; slows the server down",
    "profile": "stacks of all threads, sampled for ?seconds=N (30), in the format of flame graph tools",
    "threadcreate": "stacks of all threads",
}
_PAGE = """<html>
<head>
<title>{path}</title>
</head>
<body>
<table>
{rows}
</table>
</body>
</html>
"""
_TEXT = {"X-Content-Type-Options": "nosniff"}


def log_level_route(log: Logger, on_change: Callable[[], None] = lambda: None) -> tuple[str, Handler]:
    """Return the path and handler of the endpoint that changes the log level and then calls `on_change`.

    The endpoint comes from etcd 3.4. It is enabled together with the pprof endpoints.
    """

    async def change(request: Request) -> Response:
        try:
            level = _parse_level(await request.body.read(LOG_BODY_BYTES_MAX))
        except ValueError:
            return _message(400, "Invalid json body")
        try:
            log.level = Level.parse(level.lower() or "none")
        except BadLogSetting:
            return _message(400, f"Invalid log level {level}")
        on_change()
        log.warn("log level changed", level=log.level.name.lower())
        return Response(204)

    return "/config/local/log", allow_method(change, "PUT")


def _parse_level(body: bytes) -> str:
    fields = json.loads(body)
    if not isinstance(fields, dict):
        raise ValueError("not a JSON object")
    # Match the field name case-insensitively, as Go's JSON decoder does.
    level = next((value for name, value in fields.items() if name.lower() == "level"), "")
    if not isinstance(level, str):
        raise ValueError("the level is not a string")
    return level


def _message(status: int, text: str) -> Response:
    return Response(status, json.dumps({"message": text}, separators=(",", ":")), JSON)


def vars_route(raft_status: Callable[[], Mapping[str, object]]) -> tuple[str, Handler]:
    """Return the path and handler of the endpoint that shows variables in Go's expvar format."""

    async def show(request: Request) -> Response:
        variables: dict[str, object] = {
            "cmdline": hide_secrets(sys.argv),
            "file_descriptor_limit": descriptor_limit() or -1,
            "memstats": profiles.memory_statistics(),
            "raft.status": raft_status(),
        }
        lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in variables.items()]
        return Response(200, "{\n" + ",\n".join(lines) + "\n}\n", f"{JSON}; charset=utf-8")

    return "/debug/vars", allow_method(show)


def pprof_routes() -> Iterator[tuple[str, Handler]]:
    """Yield the paths and handlers of the profiling endpoints (`--enable-pprof`)."""
    yield PPROF, _show_index
    for kind in _KINDS:
        yield PPROF + kind, _show_profile


async def _show_index(request: Request) -> Response:
    if request.path != PPROF:
        return error_response(404, "Unknown profile", {"X-Go-Pprof": "1"})
    rows = [f"<tr><td><a href='{kind}'>{kind}</a></td><td>{what}</td></tr>" for kind, what in _KINDS.items()]
    page = _PAGE.format(path=PPROF, rows="\n".join(rows))
    return Response(200, page, "text/html; charset=utf-8", _TEXT)


async def _show_profile(request: Request) -> Response:
    kind = request.path.removeprefix(PPROF)
    default = HEAP_SECONDS if kind in ("heap", "allocs") else PROFILE_SECONDS
    try:
        seconds = float(request.query.get("seconds", [default])[0])
    except ValueError:
        return error_response(400, 'invalid value for "seconds" - must be a positive integer')
    if not 0 < seconds <= profiles.SECONDS_MAX:
        return error_response(400, f"seconds must be above 0 and at most {profiles.SECONDS_MAX:.0f}")
    try:
        text = await _make_profile(kind, seconds)
    except profiles.Busy:
        text = "Could not enable profiling: another profile is running"
        return error_response(500, text, {"X-Go-Pprof": "1"})
    return Response(200, text, headers=_TEXT)


async def _make_profile(kind: str, seconds: float) -> str:
    match kind:
        case "cmdline":
            return "\0".join(hide_secrets(sys.argv))
        case "goroutine":
            return profiles.tasks_and_threads()
        case "threadcreate":
            return profiles.threads()
        case "profile":
            return await asyncio.to_thread(profiles.processor_profile, seconds)
        case _:
            return await asyncio.to_thread(profiles.memory_profile, seconds)

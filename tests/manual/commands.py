"""Stands in for the programs in a page's script: `python commands.py PROGRAM ARGUMENT...`.

A server goes to the background, and a client first waits for the servers that were started since the last
one. `ready` only waits; `stop NAME...` ends servers.

`$SERVERS` is a directory with the files NAME.log, NAME.pid and NAME.starting. A server holds a lock on its
log, so that its end is seen although it is nobody's child.
"""

import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

SERVERS = Path(os.environ["SERVERS"])
PROGRAMS = json.loads(os.environ["PROGRAMS"])
LOCAL_URL, M1_URL = "http://127.0.0.1:2379", "http://10.0.0.1:2379"
PROXIES = ("gateway", "grpc-proxy")
READY = re.compile(r"ready to (serve|proxy) client requests|started gRPC proxy")
SECONDS_MAX = 60


def main(program: str, *arguments: str) -> None:
    if program in ("etcdpy", "etcd"):
        run_server(program, list(arguments))
        return
    wait_until_ready()
    if program == "stop":
        for name in arguments:
            os.kill(int((SERVERS / f"{name}.pid").read_text()), signal.SIGTERM)
            wait_for(name, lambda name: not is_running(name))
    elif program != "ready":
        # A test comment talks to m1 by default. The page's own commands must name their endpoint.
        is_for_m1 = (
            program.endswith("ctl") and "IN_TEST_COMMENT" in os.environ and (SERVERS / "m1.log").exists()
        )
        needs_endpoint = is_for_m1 and setting("endpoints", arguments, "ETCDCTL_") is None
        endpoint = [f"--endpoints={M1_URL}"] if needs_endpoint else []
        os.execv(PROGRAMS[program], [PROGRAMS[program], *endpoint, *arguments])


def run_server(program: str, arguments: list[str]) -> None:
    name = setting("name", arguments) or "default"
    if arguments and arguments[0] in PROXIES:
        name = arguments[0]
    elif path := setting("config-file", arguments):
        text = Path(path).read_text()
        name = found[1] if (found := re.search(r"(?m)^name: *['\"]?([\w-]+)", text)) else name
    elif "IN_TEST_COMMENT" in os.environ and setting("listen-client-urls", arguments) is None:
        # It stands in for the reader's cluster, whose endpoint is either of these.
        arguments += [f"--listen-client-urls={LOCAL_URL},{M1_URL}", f"--advertise-client-urls={M1_URL}"]
    command = [PROGRAMS[program], *arguments]
    if {"--version", "--help", "--check-config"} & set(arguments):
        os.execv(command[0], command)
    if is_running(name):
        sys.exit(f"{name} is running: stop it first")
    with (SERVERS / f"{name}.log").open("w") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    (SERVERS / f"{name}.pid").write_text(str(process.pid))
    (SERVERS / f"{name}.starting").touch()


def setting(flag: str, arguments, prefix: str = "ETCD_") -> str | None:
    """Return the value of a flag or of its variable."""
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=False):
        name, equals, value = argument.partition("=")
        if name == f"--{flag}":
            return value if equals else following
    return os.environ.get(prefix + flag.upper().replace("-", "_"))


def wait_until_ready() -> None:
    for marker in SERVERS.glob("*.starting"):
        wait_for(marker.stem, lambda name: is_ready(name) or not is_running(name))
        marker.unlink(missing_ok=True)
        if not is_ready(marker.stem):
            sys.exit(f"{marker.stem} has ended")


def wait_for(name: str, condition) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while time.monotonic() < deadline:
        if condition(name):
            return
        time.sleep(0.02)
    sys.exit(f"waited {SECONDS_MAX} s for {name}")


def is_ready(name: str) -> bool:
    return READY.search((SERVERS / f"{name}.log").read_text(errors="replace")) is not None


def is_running(name: str) -> bool:
    with (SERVERS / f"{name}.log").open("a") as log:
        try:
            fcntl.flock(log, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


if __name__ == "__main__":
    main(*sys.argv[1:])

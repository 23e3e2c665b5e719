"""Stands in for the programs in a page's script: `python commands.py PROGRAM ARGUMENT...`.

A server goes to the background, and a client first waits for the servers that were started since the last
one. Both get the test's ports instead of etcd's defaults. `ready` only waits; `stop NAME...` ends servers.

`$SERVERS` is a directory with the files NAME.log, NAME.pid and NAME.starting. A server holds a lock on its
log, so that its end is seen although it is nobody's child.
"""

from __future__ import annotations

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
CLIENT_URL, PEER_URL = os.environ["DEFAULT_URLS"].split()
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
        needs_endpoint = program.endswith("ctl") and setting("endpoints", arguments, "ETCDCTL_") is None
        endpoint = [f"--endpoints={CLIENT_URL}"] if needs_endpoint else []
        os.execv(PROGRAMS[program], [PROGRAMS[program], *endpoint, *arguments])


def run_server(program: str, arguments: list[str]) -> None:
    name = setting("name", arguments) or "default"
    if arguments and arguments[0] in PROXIES:
        name = arguments[0]
        if setting("listen-addr", arguments) is None or setting("endpoints", arguments) is None:
            sys.exit("a proxy needs --listen-addr and --endpoints")
    elif path := setting("config-file", arguments):
        text = Path(path).read_text()
        if "listen-client-urls" not in text or "listen-peer-urls" not in text:
            sys.exit(f"{path} needs listen-client-urls and listen-peer-urls")
        name = found[1] if (found := re.search(r"(?m)^name: *['\"]?([\w-]+)", text)) else name
    else:
        arguments += default_urls(name, arguments)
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


def default_urls(name: str, arguments: list[str]) -> list[str]:
    """Return flags for the URLs that the page leaves at their defaults."""
    flags = {}
    if setting("listen-client-urls", arguments) is None:
        flags |= {"listen-client-urls": CLIENT_URL, "advertise-client-urls": CLIENT_URL}
    if setting("listen-peer-urls", arguments) is None:
        flags |= {"listen-peer-urls": PEER_URL, "initial-advertise-peer-urls": PEER_URL}
        if setting("join", arguments) is None:
            flags["initial-cluster"] = f"{name}={PEER_URL}"
    return [f"--{flag}={value}" for flag, value in flags.items() if setting(flag, arguments) is None]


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

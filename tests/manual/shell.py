"""Runs the script of a page in a directory and a network namespace of its own.

The members get the addresses that the page shows. Loopback addresses would hide what doctor and the members
say only about ports that other machines can reach.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from tests.manual.page import ROOT
from tests.support.false_alarms import DISAGREEMENT, false_alarms
from tests.support.programs import clean_environment, reference_program
from tests.support.tiers import installed_program, needs

HERE = Path(__file__).parent
INSTALLED = Path(sys.executable).parent
# Only ends a script that hangs. The longest page starts three clusters, and moves each between two sites.
SECONDS_MAX = 600
# On this interface, all addresses of the subnet are local. Every connection to them comes from 10.0.0.1.
NETWORK = "ip link set lo up && ip address add 10.0.0.1/24 dev lo"
# Only root may create a network namespace, and a user namespace makes anyone root inside it.
AS_ROOT = () if os.name == "posix" and os.geteuid() == 0 else ("--user", "--map-root-user")
IN_NAMESPACE = (
    "unshare",
    *AS_ROOT,
    "--net",
    "sh",
    "-c",
    f'PATH=$PATH:/usr/sbin:/sbin && {NETWORK} && exec "$@"',
    "sh",
)


def _find_obstacle() -> str:
    try:
        done = subprocess.run([*IN_NAMESPACE, "true"], capture_output=True, text=True, check=False)
    except OSError as error:
        return f"the pages need unshare: {error}"
    return f"the pages need a network namespace: {done.stderr.strip()}" if done.returncode else ""


NEEDS_NAMESPACE = needs(_find_obstacle)


class ScriptFailed(Exception):
    """A command has failed. The text has the output of the script and the end of each server's log."""


def run(script: str, directory: Path) -> None:
    """Run a script, and end all processes that it has started. Raises ScriptFailed."""
    text = f"{(HERE / 'prelude.sh').read_text()}\n{script}\nready\n"
    for name in ("bin", "servers", "work"):
        (directory / name).mkdir()
    (directory / "script").write_text(text)
    environment = clean_environment(
        PATH=os.pathsep.join([str(directory / "bin"), str(INSTALLED), os.environ["PATH"]]),
        PROGRAMS=json.dumps(_install_programs(script, directory / "bin")),
        SERVERS=str(directory / "servers"),
        OUTPUT=str(directory / "output"),
        REPOSITORY=str(ROOT),
        no_proxy="*",
    )
    if _run_bash(directory, environment) != 0:
        files = [directory / "log", *directory.glob("output*"), *sorted(directory.glob("servers/*.log"))]
        raise ScriptFailed("\n".join(f"--- {file.name}\n{_tail(file)}" for file in files))
    if "lose_a_put" in script:  # the members are meant to differ
        return
    if alarms := [line for line in false_alarms(directory.glob("servers/*.log")) if DISAGREEMENT in line]:
        raise ScriptFailed("\n".join(alarms))


def _install_programs(script: str, directory: Path) -> dict[str, str]:
    """Write the commands that call `commands.py`, and return the paths of the real programs."""
    programs = {name: str(INSTALLED / name) for name in ("etcdpy", "etcdpyctl")}
    if re.search(r"(?<![\w./-])etcd(ctl|utl)?\s", script):
        programs |= {name: reference_program(name) for name in ("etcd", "etcdctl", "etcdutl")}
    for name in ("curl", "promtool"):
        if re.search(rf"\b{name}\s", script):
            programs[name] = installed_program(name)
    for name in (*programs, "ready", "stop"):
        command = shlex.join([sys.executable, "-IS", str(HERE / "commands.py"), name])
        (directory / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (directory / name).chmod(0o755)
    return programs


def _run_bash(directory: Path, environment: dict[str, str]) -> int | None:
    """Return the exit code of the script, None if it takes too long."""
    with (
        (directory / "log").open("w") as log,
        subprocess.Popen(
            [*IN_NAMESPACE, installed_program("bash"), directory / "script"],
            cwd=directory / "work",
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        ) as process,
    ):
        try:
            return process.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return None
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _tail(file: Path) -> str:
    lines = file.read_text(errors="replace").splitlines()
    return "\n".join(lines[-6:] if file.suffix == ".log" else lines[-60:])

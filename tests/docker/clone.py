"""A fresh clone in which the commands of the manual run, and a client in the engine's network namespace."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.docker.engine import ROOT
from tests.support.application import FOLDER
from tests.support.waiting import eventually
from tests.support.writer import Writer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

FILES = (
    "docker-compose.yml",
    "Dockerfile",
    ".dockerignore",
    "pins.txt",
    "pyproject.toml",
    "setup.py",
    "README.md",
    "LICENSE",
)
ETCDPYCTL = Path(sys.executable).parent / "etcdpyctl"
PORTS = {"m1": 2379, "m2": 22379, "m3": 32379}


def blocks(heading: str) -> list[str]:
    """Return the blocks of commands under a heading of the page on Compose."""
    page = (ROOT / "deploy/compose/README.md").read_text()
    section = page.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return re.findall(r"```sh\n([^`]+)", section)


class Clone:
    """A copy of the files that a user of Docker needs. Commands create files in it, such as `.env`.

    Attributes:
        login: commands that set the variables with which a client uses the secure cluster.
    """

    def __init__(self, directory: Path, inside: tuple[str, ...]) -> None:
        self.directory = directory
        self.inside = inside
        self.login = ""
        self.applications = ExitStack()
        for name in FILES:
            shutil.copy(ROOT / name, directory)
        for name in ("etcdpy", "deploy/compose"):
            shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))

    def attempt(self, commands: str) -> subprocess.CompletedProcess[str]:
        command = [*self.inside, "sh", "-ec", commands]
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False)

    def run(self, commands: str) -> str:
        """Run commands that must succeed, and return their output."""
        done = self.attempt(commands)
        assert done.returncode == 0, f"{commands}: {done.stdout}{done.stderr}"
        return done.stdout

    def ctl(self, arguments: str, port: int = 2379) -> Any:
        """Run `etcdpyctl` at a published port, and return its JSON output."""
        command = f"ETCDCTL_ENDPOINTS=127.0.0.1:{port} {ETCDPYCTL} -w json {arguments}"
        return json.loads(self.run(f"{self.login}\n{command}"))

    def put(self, key: str, port: int = 2379) -> None:
        """Write a key. The member that led may just have been stopped, so the first attempt can fail."""
        eventually(lambda: self.ctl(f"put {key} value", port))

    def start_application(self) -> Callable[[], None]:
        """Run an `Application` until `applications` is closed, and return a function that checks it."""
        script = f"{self.login}\nexec {sys.executable} {ROOT / 'tests/manual/application.py'} 127.0.0.1:2379"
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        process = subprocess.Popen([*self.inside, "sh", "-ec", script], cwd=self.directory, **pipes)
        self.applications.enter_context(process)

        def check() -> None:
            process.stdin.write(b"check\n")
            assert b"ok\n" in process.stdout

        check()
        return check

    def writing(self) -> Writer:
        return Writer(self.run, str(ETCDPYCTL), self._ask_members)

    def _ask_members(self, arguments: str) -> Iterator[str]:
        for port in PORTS.values():
            yield self.run(f"{ETCDPYCTL} --endpoints=127.0.0.1:{port} {arguments}")

    def _count(self, prefix: str, port: int) -> int:
        return self.ctl(f"get --prefix '{prefix}'", port).get("count", 0)

    def check_members(self, keys: int = 1) -> None:
        """Check that each of the three members has so many keys, and that all are voters."""
        for port in PORTS.values():
            eventually(lambda port=port: self._count("", port) - self._count(FOLDER, port) == keys)
        assert [one.get("isLearner") for one in self.ctl("member list")["members"]] == [None] * 3

    def starts(self) -> dict[str, str]:
        """Return the time at which each running member was started."""
        template = "{{.Config.Hostname}} {{.State.StartedAt}}"
        listed = self.run(f"docker inspect --format '{template}' $(docker compose ps --quiet)")
        return dict(line.split() for line in listed.splitlines())

    def published(self) -> set[str]:
        """Return the addresses on which the engine listens for members, as the kernel reports them."""
        listeners = [line.split()[3] for line in self.run("ss -Hltn4").splitlines()]
        return {one.rpartition(":")[0] for one in listeners if one.endswith("2379")}

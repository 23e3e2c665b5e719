"""A fresh clone in which the commands of the manual run, and a client in the engine's network namespace."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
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


def blocks(heading: str, language: str = "sh") -> list[str]:
    """Return the blocks of commands under a heading of the page on Compose."""
    page = (ROOT / "deploy/compose/README.md").read_text()
    section = page.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return re.findall(rf"```{language}\n([^`]+)", section)


def checkout_command(commit: str) -> str:
    """Return what stands in for `git checkout`, because a test's clone has no history."""
    return f"rm -r etcdpy deploy && git -C {ROOT} archive {commit} etcdpy deploy {' '.join(FILES)} | tar -x"


(START,) = blocks("Start")
(UPDATE,) = blocks("Change settings")
(TURN_ON_LOGIN,) = blocks("Turn on the login")
TURN_ON_TLS, USE_TLS = blocks("Turn on TLS")
(TURN_ON_BACKUP,) = blocks("Back up")
(REPLACE,) = blocks("Replace a member")
(RECOVER,) = blocks("Disaster recovery")
STOP = "docker compose stop m1 m2 m3"
AS_ROOT = "export ETCDCTL_USER=root ETCDCTL_PASSWORD=$(sed -n 's/^ETCD_ROOT_PASSWORD=//p' .env | tail -n 1)"
WITH_CA = "export ETCDCTL_CACERT=secure/ca.pem"


class Clone:
    """A copy of the files that a user of Docker needs. Commands create files in it, such as `.env`.

    Attributes:
        login: commands that set the variables with which a client logs in, and uses TLS.
        ports: the members' published ports.
    """

    def __init__(self, directory: Path, inside: tuple[str, ...]) -> None:
        self.directory = directory
        self.inside = inside
        self.login = ""
        self.ports = list(PORTS.values())
        self.applications = ExitStack()
        self.check_out()

    def check_out(self) -> None:
        """Replace the files of any other release with ours."""
        self.directory.mkdir(exist_ok=True)
        for name in FILES:
            shutil.copy(ROOT / name, self.directory)
        for name in ("etcdpy", "deploy/compose", "examples/compose"):
            shutil.rmtree(self.directory / name, ignore_errors=True)
            shutil.copytree(ROOT / name, self.directory / name, ignore=shutil.ignore_patterns("__pycache__"))

    def check_out_release(self, commit: str) -> None:
        self.run(checkout_command(commit))

    def set(self, *lines: str) -> None:
        """Add lines to `.env`."""
        with (self.directory / ".env").open("a") as file:
            file.write("".join(f"{line}\n" for line in lines))

    def move(self, directory: Path) -> None:
        directory.parent.mkdir(exist_ok=True)
        self.directory = self.directory.rename(directory)

    def attempt(self, commands: str) -> subprocess.CompletedProcess[str]:
        command = [*self.inside, "sh", "-ec", commands]
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False)

    def run(self, commands: str) -> str:
        """Run commands that must succeed, and return their output."""
        done = self.attempt(commands)
        assert done.returncode == 0, f"{commands}: {done.stdout}{done.stderr}"
        return done.stdout

    def ctl(self, arguments: str, port: int = 0) -> Any:
        """Run `etcdpyctl` at a published port, and return its JSON output."""
        command = f"ETCDCTL_ENDPOINTS=127.0.0.1:{port or self.ports[0]} {ETCDPYCTL} -w json {arguments}"
        return json.loads(self.run(f"{self.login}\n{command}"))

    def put(self, key: str, port: int = 0) -> None:
        """Write a key. The member that led may just have been stopped, so the first attempt can fail."""
        eventually(lambda: self.ctl(f"put {key} value", port))

    def cluster_id(self) -> int:
        return self._member_list()["header"]["cluster_id"]

    def members(self) -> dict[str, Any]:
        return {one["name"]: one for one in self._member_list()["members"]}

    def _member_list(self) -> Any:
        lists = []
        eventually(lambda: lists.append(self.ctl("member list")) or lists)  # an election may be under way
        return lists[0]

    def start_application(self) -> Callable[..., None]:
        """Run an `Application` until `applications` is closed. Return a function that sends it a command."""
        endpoints = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        script = f"{self.login}\nexec {sys.executable} {ROOT / 'tests/manual/application.py'} {endpoints}"
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        process = subprocess.Popen([*self.inside, "sh", "-ec", script], cwd=self.directory, **pipes)
        self.applications.enter_context(process)

        def send(command: str = "check") -> None:
            process.stdin.write(f"{command}\n".encode())
            assert b"ok\n" in process.stdout

        send()
        return send

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Write and watch at all members. No write or event may be lost, and the cluster id must stay."""
        cluster_id = self.cluster_id()
        login = self.login
        with self.applications:
            send = self.start_application()
            send("load")
            yield
            send("verify")
            send("check")
        self.run(f"{login}\n{ETCDPYCTL} --command-timeout=30s del --prefix {FOLDER}")
        assert self.cluster_id() == cluster_id

    def roll(self, commands: str) -> list[str]:
        """Run commands that may stop only one member at a time. Return the members that they have stopped."""
        since = self.run("date +%s.%N").strip()
        events = f"docker events --since={since} --filter=event=kill --filter=event=health_status --format"
        template = '{{index .Actor.Attributes "com.docker.compose.service"}} {{.Action}}'
        # The engine remembers too few events to ask for them afterwards.
        with subprocess.Popen([*events.split(), template], stdout=subprocess.PIPE, text=True) as listener:
            try:
                self.run(commands)
            finally:
                listener.terminate()
            lines = listener.stdout.read().splitlines()
        stopped, down = [], None
        for name, action in (line.split(" ", 1) for line in lines):
            if action == "kill" and name != down:
                assert down is None, f"{name} was stopped while {down} was down"
                stopped.append(down := name)
            elif action == "health_status: healthy" and name == down:
                down = None
        return stopped

    def lose_volume(self, member: str) -> None:
        """Check that a member without its volume replaces itself, while the others keep running."""
        before = self.members()[member]["ID"]
        self.run(f"docker compose down --volumes {member}")
        others = self.starts()
        self.run(START)
        assert others.items() < self.starts().items()
        assert self.members()[member]["ID"] != before

    def writing(self) -> Writer:
        return Writer(self.run, str(ETCDPYCTL), self._ask_members)

    def _ask_members(self, arguments: str) -> Iterator[str]:
        for port in PORTS.values():
            yield self.run(f"{ETCDPYCTL} --endpoints=127.0.0.1:{port} {arguments}")

    def _count(self, prefix: str, port: int) -> int:
        return self.ctl(f"get --prefix '{prefix}'", port).get("count", 0)

    def check_members(self, keys: int = 1) -> None:
        """Check that each of the three members has so many keys, and that all are voters."""
        for port in self.ports:
            eventually(lambda port=port: self._count("", port) - self._count(FOLDER, port) == keys)
        assert [one.get("isLearner") for one in self.ctl("member list")["members"]] == [None] * 3

    def starts(self) -> dict[str, str]:
        """Return the time at which each running service was started."""
        template = '{{index .Config.Labels "com.docker.compose.service"}} {{.State.StartedAt}}'
        listed = self.run(f"docker inspect --format '{template}' $(docker compose ps --quiet)")
        return dict(line.split() for line in listed.splitlines())

    def published(self) -> set[str]:
        """Return the addresses on which the engine listens for members, as the kernel reports them."""
        listeners = [line.split()[3] for line in self.run("ss -Hltn4").splitlines()]
        return {one.rpartition(":")[0] for one in listeners if one.endswith("2379")}

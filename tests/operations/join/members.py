"""Processes with `--join`, and a client that writes all the time and remembers what was acknowledged."""

import shutil
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

from etcdpy.client import Client, Tls, prefix
from etcdpy.testing.cluster import ClusterMember
from etcdpy.testing.ports import free_ports
from tests.support.forking import ForkingCluster
from tests.support.pki import Authority
from tests.support.programs import etcdpy_command
from tests.support.server import READY_LINE
from tests.support.waiting import eventually
from tests.support.writers import Writer

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PASSWORD = "a-secret-of-root"
# Without it, a member is added only when the others have been connected for five seconds.
NO_DELAY = "--strict-reconfig-check=false"
# A member that kills itself when it has logged one of some messages, separated by `|`.
KILLED_AT = """
import os, signal, sys
from etcdpy.commands import cli
from etcdpy.config.logs.line_queue import flush_all
from etcdpy.config.logs.logger import Logger
write = Logger._write
def write_and_die(self, level, message, fields):
    write(self, level, message, fields)
    if message.startswith(tuple(sys.argv[1].split("|"))):
        flush_all()
        os.kill(os.getpid(), signal.SIGKILL)
Logger._write = write_and_die
sys.exit(cli.main(sys.argv[2:]))
"""


def killed_at(message: str) -> tuple[str, ...]:
    return (sys.executable, "-c", KILLED_AT, message)


class Members(ForkingCluster):
    """Members that get their flags when they are started. Secure ones use TLS on both ports, and auth."""

    def __init__(self, directory: Path, size: int, *common: str, is_secure: bool = False) -> None:
        super().__init__(directory, size)
        self._common = ("--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4", *common)
        self._offsets: dict[str, int] = {}
        self._scheme, self._settings, self.credentials = "http", {}, ()
        if is_secure:
            authority = Authority(directory / "pki")
            identity = authority.member()
            self._common += (
                *identity.server_flags,
                f"--trusted-ca-file={authority.ca}",
                "--client-cert-auth",
            )
            self._common += authority.peer_flags(identity)
            (directory / "password").write_text(PASSWORD + "\n")
            self.credentials = (f"--join-password-file={directory / 'password'}",)
            tls = Tls(ca=authority.ca, cert=identity.cert, key=identity.key)
            self._scheme, self._settings = "https", {"tls": tls, "user": "root", "password": PASSWORD}
        for member in self.members:
            member.peer_scheme = self._scheme

    def __enter__(self):
        return self

    def url(self, member: ClusterMember) -> str:
        return f"{self._scheme}://{member.endpoint}"

    def join(self, *members: ClusterMember) -> str:
        return "--join=" + ",".join(map(self.url, members))

    def initial(self, *members: ClusterMember) -> str:
        return "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in members)

    def extra(self, name: str) -> ClusterMember:
        """Return one more member, which is killed with the others at the end."""
        self.members.append(ClusterMember(name, self.directory, *free_ports(2), peer_scheme=self._scheme))
        return self.members[-1]

    def run(self, member: ClusterMember, *flags: str, command: tuple[str, ...] = ()) -> None:
        """Start a process. Later flags replace earlier ones."""
        self.command, self.flags = command or etcdpy_command(), (*self._common, *flags)
        self._offsets[member.name] = member.log_path.stat().st_size if member.log_path.exists() else 0
        self.launch(member)

    def _arguments(self, member: ClusterMember) -> list[str]:
        arguments = super()._arguments(member)
        return [
            one.replace(member.url, self.url(member)) for one in arguments if "initial-cluster" not in one
        ]

    def log(self, member: ClusterMember) -> str:
        """Return the log since the last start."""
        return member.log_path.read_bytes()[self._offsets[member.name] :].decode()

    def wait_for(self, member: ClusterMember, text: str) -> None:
        try:
            eventually(lambda: not member.is_running or text in self.log(member), 60)
        finally:
            assert text in self.log(member), member.log_tail(8)

    def ready(self, *members: ClusterMember) -> None:
        for member in members:
            self.wait_for(member, READY_LINE)

    def ends_with(self, member: ClusterMember, text: str) -> int:
        """Wait until a process has logged a text and has ended, and return its exit status."""
        self.wait_for(member, text)
        return member.process.wait(30)

    def lose_data(self, *members: ClusterMember) -> None:
        for member in members:
            self.kill(member)
        for member in members:
            shutil.rmtree(self.directory / member.name)

    def has_data(self, member: ClusterMember) -> bool:
        return (self.directory / member.name / "member/wal").exists()

    def connect(self, *members: ClusterMember, timeout: float = 10) -> Client:
        return Client([self.url(one) for one in members], timeout=timeout, **self._settings)

    def voters(self, member: ClusterMember) -> dict[str, int]:
        """Return the ids by name, and check that there are only voters."""
        with self.connect(member) as client:
            listed = client.member_list()
        assert not any(one.is_learner for one in listed), listed
        assert len({one.name for one in listed}) == len(listed), listed
        return {one.name: one.id for one in listed}

    def enable_auth(self, member: ClusterMember) -> None:
        with Client(self.url(member), tls=self._settings.get("tls")) as client:
            client.user_add("root", PASSWORD)
            client.user_grant_role("root", "root")
            client.auth_enable()

    @contextmanager
    def under_writes(self) -> Iterator[None]:
        """Write new keys, and check at the end that each running member has the acknowledged ones."""
        with (
            self.connect(*self.members, timeout=1) as client,
            Writer(lambda number: client.put(f"w{number}", ""), pause_s=0.01) as writer,
        ):
            writer.wait_for_progress()
            yield
            writer.wait_for_progress()
        acknowledged = {b"w%d" % number for number in writer.acknowledged}
        for member in self.members:
            if member.is_running:
                with self.connect(member) as client:
                    assert acknowledged <= {item.key for item in client.get(prefix("w"))}

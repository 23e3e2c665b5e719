"""Real members, and the commands with which an operator recovers them."""

import json
import subprocess
import sys

from etcdpy.client import prefix
from etcdpy.commands.utl.main import main as etcdpyutl
from tests.operations.join.members import NO_DELAY, PASSWORD, Members
from tests.support.server import READY_LINE
from tests.support.waiting import eventually

REPLACED = "a recovery has replaced this member's cluster, so this member is fenced"
GAVE_WAY = "this member was recovered, but cluster"
WAITING = "not campaigning"
SPLIT_BRAIN = "split brain"


class Site(Members):
    """The members of one cluster, which start with the flags that they had at first."""

    def __init__(self, directory, size=3, *flags, is_secure=False):
        super().__init__(directory, size, NO_DELAY, "--unsafe-no-fsync", *flags, is_secure=is_secure)

    def data(self, member):
        return self.directory / member.name

    def boot(self, *members, flags=()):
        for member in members:
            self.run(member, self.initial(*self.members), *flags)

    def serve(self, *members):
        self.boot(*members)
        self.ready(*members)

    def kill_all(self):
        for member in self.members:
            if member.is_running:
                self.kill(member)

    def write(self, member, folder, count=1):
        with self.connect(member, timeout=60) as client:
            for number in range(count):
                eventually(lambda number=number: client.put(f"{folder}/{number}", ""), 90)

    def count(self, member, folder):
        with self.connect(member, timeout=60) as client:
            return client.get(prefix(f"{folder}/"), count_only=True).count

    def utl(self, member, *words):
        assert etcdpyutl(["recover", f"--data-dir={self.data(member)}", *map(str, words)]) == 0

    def recover(self, member, *sources):
        self.utl(member, *(sources or [self.data(member)]), "--in-place")

    def rejoin(self, member, running):
        self.utl(member, "--set-aside")
        self.boot(member, flags=[self.join(running), *self.credentials])
        self.ready(member)

    def check_fenced(self, member, text):
        """Check that a member has exited without serving, and that it stays out."""
        for _ in range(2):
            assert self.ends_with(member, text) == 1
            assert READY_LINE not in self.log(member)
            self.boot(member)
        assert self.ends_with(member, text) == 1

    def findings(self, member):
        """Return the texts of doctor's findings, by code."""
        flags = [f"--endpoints={self.url(member)}"]
        if tls := self._settings.get("tls"):
            flags += [
                f"--cacert={tls.ca}",
                f"--cert={tls.cert}",
                f"--key={tls.key}",
                f"--user=root:{PASSWORD}",
            ]
        program = "from etcdpy.commands.ctl.main import run; run()"
        command = [sys.executable, "-c", program, *flags, "doctor", "-w", "json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        return {finding["code"]: json.dumps(finding) for finding in json.loads(done.stdout)["findings"]}

"""Real members, and the commands with which an operator recovers them."""

import json
import socket
import subprocess
import sys

import pytest

from etcdpy.client import prefix
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import read_exemptions
from etcdpy.server.startup.fence import FENCED_NAME
from tests.operations.join.members import NO_DELAY, PASSWORD, Members
from tests.support.server import READY_LINE
from tests.support.waiting import eventually

REPLACED = "a recovery has replaced this member's cluster, so this member is fenced"
GAVE_WAY = "this member was recovered, but "
REFUSED = "but other members are running"
NO_BOOTSTRAP = "refusing to bootstrap the empty cluster"
REPORTED = "after a recovery, "
SPLIT_BRAIN = "split brain"
UNFENCED = "no longer fenced"
# On a busy machine, a recovered member may answer so late that old members take it for silent, and elect a
# leader. These members wait for the answer.
_PATIENT = """
import sys
from etcdpy.operations.fencing import first_start
first_start.TIMEOUT_S = 60
from etcdpy.commands import cli
sys.exit(cli.main(sys.argv[1:]))
"""
PATIENT = (sys.executable, "-c", _PATIENT)


def with_archive(directory):
    url = (directory / "archive").as_uri()
    may_start_empty = "--refuse-empty-bootstrap=false"  # the fence must hold without that refusal
    return Site(directory, 3, f"--backup-url={url}", "--backup-interval=100ms", may_start_empty), url


def wait_for_archive(url, revision):
    def has_revision():
        timelines = Catalog(Archive(open_store(url))).timelines
        return timelines and timelines[0].bases and timelines[0].highest_revision() >= revision

    eventually(has_revision, 90)


class Site(Members):
    """The members of one cluster, which start with the flags that they had at first."""

    def __init__(self, directory, size=3, *flags, is_secure=False):
        super().__init__(directory, size, NO_DELAY, "--unsafe-no-fsync", *flags, is_secure=is_secure)

    def data(self, member):
        return self.directory / member.name

    def boot(self, *members, flags=(), command=()):
        for member in members:
            self.run(member, self.initial(*self.members), *flags, command=command)

    def serve(self, *members, flags=(), command=()):
        self.boot(*members, flags=flags, command=command)
        self.ready(*members)

    def begin(self, *, command=()):
        """Start all members, and give each one key."""
        self.serve(*self.members, command=command)
        if self.credentials:
            self.enable_auth(self.members[0])
        self.write(self.members[0], "first")
        for member in self.members:
            assert self.count(member, "first") == 1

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
        self.utl(member, "--set-aside", "--new-disk")
        self.boot(member, flags=[self.join(running), *self.credentials])
        self.ready(member)

    def is_fenced(self, member):
        return (self.data(member) / "member/wal" / FENCED_NAME).exists()

    def has_outlived(self, member):
        return bool(read_exemptions(self.data(member) / "member/wal").outlived)

    def check_fenced(self, *members):
        """Check that old members run, but have never served and refuse clients."""
        for member in members:
            self.wait_for(member, REPLACED)
            assert (member.is_running, self.is_fenced(member)) == (True, True)
            assert READY_LINE not in self.log(member)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", member.client_port)).close()

    def check_gave_way(self, member, text):
        """Check that a recovered member has exited without serving, and that it stays out."""
        assert self.ends_with(member, text) == 1
        assert READY_LINE not in self.log(member)
        self.boot(member)
        assert self.ends_with(member, text) == 1

    def check_refused(self, member, *texts):
        """Check that one start has failed, with these texts in its error."""
        self.boot(member)
        assert self.ends_with(member, REFUSED) == 1
        assert not self.is_fenced(member)
        for text in texts:
            assert text in self.log(member).partition(REFUSED)[2]

    def cluster_id(self, member):
        with self.connect(member, timeout=60) as client:
            return f"{client.get('any').header.cluster_id:x}"

    def findings(self, *members):
        """Return the texts of doctor's findings, by code."""
        flags = [f"--endpoints={','.join(map(self.url, members))}"]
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

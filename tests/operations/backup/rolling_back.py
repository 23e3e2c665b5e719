"""Runs `etcdpyctl rollback` in this process, and lets a test act between its requests."""

import base64
import json
import shlex
import signal

from etcdpy.client import rpcs
from etcdpy.client.keys import prefix
from etcdpy.commands.ctl.client import CommandClient
from etcdpy.commands.ctl.connection_log import write_causes
from etcdpy.commands.ctl.main import run_command
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools import resuming_watch
from etcdpy.tools.changes import writer
from tests.support.waiting import eventually

# A single etcd waits for an election timeout before it serves.
QUICK = ("--unsafe-no-fsync", "--bcrypt-cost=4", "--election-timeout=100", "--heartbeat-interval=10")
PATIENT = ("--dial-timeout=30s", "--command-timeout=30s")
LISTS = ("create", "change", "delete", "created", "changed", "deleted", "leased", "modified", "too_large")
OFTEN = "--backup-interval=100ms"


class PrefixScene:
    """The keys with one prefix on a server. Keys are given and returned without the prefix.

    Attributes:
        on_write: replaces the next transactions of the writer. Each receives a function that sends it.
        handlers: the signal handlers that the program has set.
        errors: the standard error of the last run.
    """

    def __init__(self, endpoint, client, root, capfd, monkeypatch):
        self.endpoint, self.client, self.root, self._capfd = endpoint, client, root.encode(), capfd
        self.on_write, self.handlers, self.errors = [], {}, ""
        monkeypatch.setattr(signal, "signal", self.handlers.__setitem__)
        for module in (writer, resuming_watch):
            monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)
        # A member that the machine pauses for a second archives approximate times, which `--to-time` refuses.
        monkeypatch.setattr(TimelineCatalog, "_has_late_writes", lambda *_: False)
        call = CommandClient.try_call

        def intercept(caller, rpc, request, **options):
            def send():
                return call(caller, rpc, request, **options)

            return self.on_write.pop(0)(send) if rpc is rpcs.TXN and self.on_write else send()

        monkeypatch.setattr(CommandClient, "try_call", intercept)

    def put(self, pairs=(), **more):
        """Write keys, or delete those with the value None. Return the revision."""
        for key, value in {**dict(pairs), **more}.items():
            whole = self.root + (key if isinstance(key, bytes) else key.encode())
            if value is None:
                self.client.delete(whole)
            else:
                self.client.put(whole, value)
        return self.revision

    def clear(self):
        """Delete all keys. Return the revision."""
        self.client.delete(prefix(self.root))
        return self.revision

    @property
    def revision(self):
        return self.client.call(rpcs.RANGE, pb.RangeRequest(key=b"any")).header.revision

    @property
    def keys(self):
        request = pb.RangeRequest(key=self.root, range_end=prefix(self.root).end)
        pairs = self.client.call(rpcs.RANGE, request).kvs
        return {self._name(pair.key): pair.value.decode("latin-1") for pair in pairs}

    def run(self, *arguments, code=0):
        """Run the program, and return its output."""
        self._capfd.readouterr()
        found = run_command(arguments)
        write_causes()  # after a broken stream, a thread would write into the output of a later run
        output, self.errors = self._capfd.readouterr()
        assert found == code, output + self.errors
        return output

    def command(self, *flags):
        """Return the arguments that roll the prefix back."""
        return (f"--endpoints={self.endpoint}", *PATIENT, "rollback", self.root.decode(), "--prefix", *flags)

    def text(self, revision, *flags, code=0):
        return self.run(*self.command(f"--to-rev={revision}", *flags), code=code)

    def json(self, revision, *flags, code=0):
        return self.decode(self.text(revision, "-wjson", *flags, code=code))

    def repeat(self, report, *flags, code=0):
        """Run the command that a report names."""
        return self.decode(
            self.run(*PATIENT, *shlex.split(report["command"])[1:], "-wjson", *flags, code=code)
        )

    def decode(self, output):
        """Parse a report. Its `keys` has the lists that are not empty."""
        report = json.loads(output)
        names = {name: [self._name(base64.b64decode(key)) for key in report[name]] for name in LISTS}
        return report | {"keys": {name: keys for name, keys in names.items() if keys}}

    def _name(self, key):
        return key.removeprefix(self.root).decode("latin-1")


def wait_until_archived(url, revision):
    def is_archived():
        timelines = Catalog(Archive(open_store(url))).timelines
        return timelines and timelines[-1].bases and timelines[-1].newest().revision >= revision

    eventually(is_archived)

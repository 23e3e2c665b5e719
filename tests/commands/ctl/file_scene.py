"""A scene for the commands that read and write files of keys, on a server with low limits."""

import base64
import itertools
import json
import sys

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.backup.rolling_back import LISTS, PATIENT, QUICK, PrefixScene
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server

OPERATIONS, REQUEST_BYTES = 8, 20_000
LOW = (*QUICK, f"--max-txn-ops={OPERATIONS}", f"--max-request-bytes={REQUEST_BYTES}")
PROGRAM = (sys.executable, "-m", "etcdpy.commands.ctl.main")
TWENTY = {f"k{number:02}": "new" for number in range(20)}
PREFIXES = (f"/files{number}/" for number in itertools.count())


class FileScene(PrefixScene):
    """A scene with a file for its prefix."""

    def __init__(self, endpoint, client, directory, capfd, monkeypatch):
        super().__init__(endpoint, client, next(PREFIXES), capfd, monkeypatch)
        self.file, self.prefix = directory / "keys", self.root.decode()

    def ctl(self, *arguments, code=0):
        return self.run(f"--endpoints={self.endpoint}", *PATIENT, *arguments, code=code)

    def save(self, pairs=(), **more):
        self.file.write_text(json.dumps({"prefix": self.prefix, "keys": {**dict(pairs), **more}}))

    def apply(self, *flags, code=0):
        return self.ctl("apply", str(self.file), *flags, code=code)

    def report(self, *flags, code=0):
        """Apply the file. The report's `keys` has the lists that are not empty."""
        report = json.loads(self.apply("-wjson", *flags, code=code))
        names = {
            name: [self._name(base64.b64decode(key)) for key in report[name]] for name in (*LISTS, "kept")
        }
        return report | {"keys": {name: keys for name, keys in names.items() if keys}}

    def put_leased(self, *names):
        lease = self.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID
        for name in names:
            self.client.call(
                rpcs.PUT, pb.PutRequest(key=self.root + name.encode(), value=b"leased", lease=lease)
            )

    def before_write(self, act):
        self.on_write.append(lambda send: (act(), send())[1])

    def process(self, *arguments):
        return (*PROGRAM, f"--endpoints={self.endpoint}", *PATIENT, *arguments)


@pytest.fixture(scope="module", params=BOTH_KINDS)
def served(request, tmp_path_factory):
    kind, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("files")
    with Server(kind, directory, LOW) as server, Client(server.endpoint, timeout=30) as client:
        yield server.endpoint, client

"""A scene for `etcdpyctl kube`: a server with Kubernetes' keys, and a simulated clock."""

import json
import shlex
import uuid

import pytest

from etcdpy.client import Client
from etcdpy.commands.ctl.kube import controllers
from etcdpy.operations import past
from tests.commands.ctl.kube_objects import (
    CLAIM,
    CRD,
    DEPLOYMENT,
    EVENT,
    LEASE,
    POD,
    REPLICA_SET,
    SECRET,
    SECRET_DATA,
    SERVICE,
    SETTINGS,
    SHOP,
    STATEFUL_SET,
    SYSTEM,
    VOLUME,
    WIDGET,
    Stored,
    volume,
)
from tests.operations.backup.rolling_back import OFTEN, PATIENT, QUICK, PrefixScene, wait_until_archived
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server

BOTH_SERVERS = pytest.mark.parametrize("served", BOTH_KINDS, indirect=True)
ETCDPY = pytest.mark.parametrize("served", ["candidate"], indirect=True)
# In the order of writing.
RESTORED = (SHOP, SETTINGS, SECRET, DEPLOYMENT, SERVICE, REPLICA_SET, STATEFUL_SET, CLAIM, WIDGET)
CONTENTS = (*RESTORED[1:], POD, EVENT)
ROLE = Stored("ClusterRole", "web")
ERASABLE = volume(CLAIM, "Delete", "Bound")
RETAIN = """  kubectl patch pv/disk -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"""


class Clock:
    """Replaces the module `time`. Each sleep takes 4 s, and runs the next of `actions`."""

    def __init__(self):
        self.now, self.actions = 0, []

    def monotonic(self):
        return self.now

    def sleep(self, _seconds):
        self.now += 4
        if self.actions:
            self.actions.pop(0)()


class KubeScene(PrefixScene):
    def store(self, *objects):
        return self.put({one.key: one.value for one in objects})

    def remove(self, *objects):
        return self.put({one.key: None for one in objects})

    def renew(self):
        self.store(LEASE)

    def compact(self):
        self.client.compact(self.store(LEASE))

    def delete_shop(self, midway=lambda: None):
        """Delete it as Kubernetes does, and return the revision of its mark."""
        revision = self.store(SHOP.marked)
        self.store(CLAIM.marked)
        self.remove(*CONTENTS)
        midway()
        self.store(SHOP.marked)
        self.remove(SHOP)
        return revision

    def has(self, *objects):
        keys = self.keys
        return all(keys.get(one.key) == one.value.decode("latin-1") for one in objects)

    def ctl(self, line, code=0):
        output = self.run(f"--endpoints={self.endpoint}", *PATIENT, *line.split(), code=code)
        assert SECRET_DATA not in output + self.errors
        return json.loads(output) if "-wjson" in line else output + self.errors

    def kube(self, line, code=0):
        return self.ctl(f"kube {line} --etcd-prefix={self.root.decode().strip('/')}", code)

    def refused(self, line, code=1):
        keys = self.keys
        output = self.kube(f"undelete {line}", code)
        assert self.keys == keys
        return output

    def paste(self, output):
        commands = [line for line in output.splitlines() if line.lstrip().startswith("etcdpyctl ")]
        assert commands, output
        return self.run("--dial-timeout=30s", *shlex.split(commands[-1])[1:], "--yes")


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    kind, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("kube")
    url = (directory / "archive").as_uri() if request.param == "candidate" else None
    flags = (*QUICK, "--max-txn-ops=4", *((OFTEN, f"--backup-url={url}") if url else ()))
    with Server(kind, directory, flags) as server, Client(server.endpoint, timeout=30) as client:
        if url:
            wait_until_archived(url, 1)
        yield server.endpoint, client, url


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    scene = KubeScene(*served[:2], f"/{uuid.uuid4().hex}/", capfd, monkeypatch)
    scene.backup, scene.clock = f"--from-backup={served[2]}", Clock()
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(controllers, "time", scene.clock)
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 120)
    monkeypatch.setattr(past, "UPLOAD_POLL_S", 0.05)
    scene.store(SYSTEM, LEASE, CRD, VOLUME, SHOP, *CONTENTS)
    return scene

"""How long compactions wait for several responses, of which some are being read."""

from types import SimpleNamespace

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.tasks.compaction_holds import HOLD_S_MAX, CompactionHolds
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend

pytestmark = pytest.mark.land


class Response:
    """A response whose `position` is None while its client waits for the server."""

    position = 0

    def progress(self):
        return self.position

    def give_up(self):
        return "address", "user", "method"


class HeldCompactions:
    def __init__(self, store):
        self.store, self.now = store, 0
        self.quota, self.backend = SimpleNamespace(limit_bytes=100), SimpleNamespace(live_bytes=0)
        self.holds = CompactionHolds(
            SimpleNamespace(state=self, config=Config(), log=Logger.silent(), clock=float)
        )

    def respond(self):
        response = self.store.compactor.hold(self.store.revision).response = Response()
        return response

    def compact(self):
        txn = self.store.begin()
        txn.put(b"key", b"")
        txn.end()
        self.store.compact(self.store.revision)
        self.holds.note_scheduled()

    def waits_for(self, seconds, *being_read):
        """Return whether the next compaction waits for all of this time."""
        for _ in range(int(seconds)):
            self.now += 1
            for response in being_read:
                response.position += 1
            self.holds.tick(self.now)
            if not self.holds.must_wait():
                return False
        return True


@pytest.fixture
def scene(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield HeldCompactions(Store(backend))
    backend.abandon()


def test_each_compaction_waits_for_its_own_time(scene):
    for _ in range(2):
        scene.respond()
        scene.compact()
        assert scene.waits_for(HOLD_S_MAX / 2 - 1)
    assert scene.waits_for(1)
    assert not scene.waits_for(1)
    while not scene.store.compactor.is_held:
        scene.store.compactor.step()
    assert scene.waits_for(HOLD_S_MAX / 2 - 2)
    assert not scene.waits_for(1)


def test_a_full_database_waits_only_while_a_response_that_holds_it_up_is_being_read(scene):
    scene.backend.live_bytes = 85
    slow, _unread = scene.respond(), scene.respond()
    scene.compact()
    later = scene.respond()
    for _ in range(2):
        assert scene.waits_for(9)
        assert scene.waits_for(1, slow)
    for _ in range(10):
        scene.now += 1
        scene.holds.tick(scene.now)
    slow.position += 1
    assert scene.holds.must_wait(), "it was read since the last tick"
    assert not scene.waits_for(11, later)


@pytest.mark.parametrize("reason", ["no quota", "the growth has ended", "nothing to read"])
def test_an_unread_response_gets_its_full_time(scene, reason):
    response = scene.respond()
    scene.compact()
    assert scene.waits_for(1)
    if reason == "no quota":
        scene.quota.limit_bytes = -1
    elif reason == "nothing to read":
        response.position, scene.quota.limit_bytes = None, 70
    scene.backend.live_bytes = 70
    assert scene.waits_for(1, *[response] * (reason == "the growth has ended"))
    assert scene.waits_for(HOLD_S_MAX - 3)

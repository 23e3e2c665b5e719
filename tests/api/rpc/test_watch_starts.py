"""A watch that starts far ahead of the cluster is cancelled. Other future watches wait, as in etcd."""

from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.services import watch_starts
from etcdpy.api.rpc.services.watch import Watch
from etcdpy.api.rpc.services.watch_starts import AHEAD_MAX
from etcdpy.server.interfaces.errors import Stopped
from etcdpy.server.member.origin import UNBUMPED_KEY
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
from etcdpy.storage.backend import Bucket
from tests.api.rpc.fakes import FakeMember, Stream

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.land

FAR = 1 + AHEAD_MAX + 1  # an empty store is at revision 1


class SteppedStream:
    """A stream at a member whose reads and timers end when the test says so."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, is_rewound: bool = False) -> None:
        self.member = FakeMember()
        self.now = 5000.0
        self.member.clock = lambda: self.now
        self.member.delays_responses = True
        self.stream = Stream(self.member, Watch(self.member, is_rewound=is_rewound))
        self._timers: list[Callable[[], None]] = []
        loop = SimpleNamespace(call_later=lambda _, call, *words: self._timers.append(lambda: call(*words)))
        monkeypatch.setattr(watch_starts, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))

    def create(self, start_revision: int, watch_id: int = 0) -> None:
        self.stream.create(start_revision=start_revision, watch_id=watch_id)
        (response,) = self.stream.receive()
        assert (response.created, response.canceled) == (True, False)

    def end_read(self) -> None:
        (read,) = self.member.delayed
        self.member.delayed.clear()
        read()

    def end_pause(self) -> list[tuple[int, int]]:
        """Return the ID and the compact revision of each watch that is then cancelled."""
        assert not self.stream.receive()
        timers, self._timers = self._timers, []
        for timer in timers:
            timer()
        return [(each.watch_id, each.compact_revision) for each in self.stream.receive() if each.canceled]

    def write(self, count: int) -> None:
        for _ in range(count):
            self.member.write(b"a", b"")


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> SteppedStream:
    return SteppedStream(monkeypatch)


@pytest.mark.parametrize("start", [FAR, 10**13, 2**62 - 1])
def test_a_far_start_is_cancelled_after_a_read_and_a_pause(scene: SteppedStream, start: int) -> None:
    scene.create(start)
    assert scene.end_pause() == []
    scene.end_read()
    scene.write(3)  # once it is decided, coming closer does not save the watch
    assert scene.end_pause() == [(0, 1)]
    assert scene.member.state.hub.synced_watchers == 0
    scene.member.state.store.compact(3)
    scene.create(2 * FAR)
    scene.end_read()
    assert scene.end_pause() == [(1, 3)]


@pytest.mark.parametrize("start", [5, FAR - 1, 2**62, 2**63 - 3])
def test_a_near_or_unreachable_start_needs_no_read(scene: SteppedStream, start: int) -> None:
    scene.create(start)
    assert not scene.member.delayed
    scene.write(4)
    revisions = [event.kv.mod_revision for each in scene.stream.receive() for event in each.events]
    assert revisions == [5] * (start == 5)
    assert scene.end_pause() == []


def test_a_near_start_is_cancelled_only_soon_after_a_rewind(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = SteppedStream(monkeypatch, is_rewound=True)
    scene.create(2**62, 1)
    scene.create(3, 2)
    scene.create(4, 3)
    scene.write(1)  # the member has lagged, and 3 is the cluster's next revision
    scene.end_read()
    scene.end_read()
    assert scene.end_pause() == [(3, 1)]
    scene.now += watch_starts.RECONNECTION_S
    scene.create(4, 4)
    assert not scene.member.delayed


def test_a_member_that_only_lags_keeps_the_watch(scene: SteppedStream) -> None:
    scene.create(FAR)
    scene.write(1)
    scene.end_read()
    assert scene.end_pause() == []
    assert scene.member.state.hub.synced_watchers == 1


def test_a_failed_read_is_repeated_and_ends_nothing(scene: SteppedStream) -> None:
    scene.create(FAR)
    scene.member.read_error = Stopped()
    scene.end_read()
    assert scene.end_pause() == []
    scene.member.read_error = None
    scene.end_read()
    assert scene.end_pause() == [(0, 1)]


def test_a_read_decides_only_about_the_watches_before_it(scene: SteppedStream) -> None:
    for watch_id in (1, 2, 3):
        scene.create(FAR, watch_id)
    scene.end_read()
    assert scene.end_pause() == [(1, 1)]
    scene.end_read()
    assert scene.end_pause() == [(2, 1), (3, 1)]


@pytest.mark.parametrize("is_decided", [False, True])
def test_a_new_watch_with_the_same_id_is_not_cancelled(scene: SteppedStream, is_decided: bool) -> None:
    scene.create(FAR, 7)
    if is_decided:
        scene.end_read()
    scene.stream.send(cancel_request={"watch_id": 7})
    scene.stream.receive()
    scene.create(0, 7)
    if not is_decided:
        scene.end_read()
    assert scene.end_pause() == []


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("is_bumped", [False, True])
def test_only_the_first_start_after_a_restore_without_a_bump_is_a_rewind(is_bumped, has_run) -> None:
    rows = {} if is_bumped else {(Bucket.IDENTITY, UNBUMPED_KEY): b"\x01"}
    backend = SimpleNamespace(consistent_term=BOOTSTRAP_TERM + has_run, get=lambda *row: rows.get(row))
    is_rewound = watch_starts.is_restored_without_bump(SimpleNamespace(backend=backend))
    assert is_rewound == (not is_bumped and not has_run)

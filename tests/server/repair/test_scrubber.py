"""When the scrubber runs, and what it reports."""

from unittest.mock import Mock, PropertyMock, patch

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.repair.scrubber import OPERATIONS_MAX
from etcdpy.state.mvcc.key_index import DEPTH_BYTES
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.lookups import fetch_small_buckets
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


def test_damage_is_found_by_the_next_pass() -> None:
    cluster = ThreeMembers(scrub_period_s=5.0, auto_maintenance=False)
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    scrubber, state = follower.runtime.background.scrubber, follower.member.state
    cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=b"precious"))
    cluster.run_until(lambda: scrubber.ended_at > 0)
    cluster.run_for(0.5)
    ended_at, record = scrubber.ended_at, encode_revision(2)
    data = (state.backend.get(Bucket.KEY, record) or b"").replace(b"precious", b"previous")
    state.backend.damage(Bucket.KEY, record, data)  # type: ignore[attr-defined]  # a MemoryBackend

    cluster.run_for(1.0)
    assert (scrubber.ended_at, scrubber.found, state.damage.findings) == (ended_at, 0, [])
    cluster.run_until(lambda: scrubber.ended_at > ended_at)
    assert scrubber.found == 1
    assert [finding.key for finding in state.damage.findings] == [b"key"]


def test_period_zero_turns_it_off() -> None:
    cluster = ThreeMembers(scrub_period_s=0.0)
    cluster.run_for(2.0)
    assert [process.runtime.background.scrubber.ended_at for process in cluster.processes] == [0, 0, 0]


def test_no_checksum_is_added_beside_a_staged_entry() -> None:
    cluster = ThreeMembers(scrub_period_s=5.0)
    process = cluster.elect()
    cluster.run_for(2.0)  # until no more entries are applied
    scrubber, state = process.runtime.background.scrubber, process.member.state

    def begin_entry(*_):
        state.applier.is_busy = True
        yield []

    with (
        patch.object(type(state.backend), "has_all_sums", False),
        patch("etcdpy.server.repair.scrubber.check_small_buckets", begin_entry),
        patch("etcdpy.server.repair.scrubber.CrossCheck") as check,
    ):
        scrubber.restart(0)
        cluster.run_for(0.3)
    assert state.applier.is_busy
    check.assert_not_called()


def test_an_open_view_does_not_wait_for_a_staged_entry() -> None:
    cluster = ThreeMembers(scrub_period_s=5.0)
    process = cluster.elect()
    cluster.run_for(2.0)
    state = process.member.state
    checked = []

    def check_buckets(*_):
        state.applier.is_busy = True
        yield []
        checked.append(True)

    with (
        patch.object(type(state.backend), "has_all_sums", False),
        patch("etcdpy.server.repair.scrubber.check_small_buckets", check_buckets),
    ):
        process.runtime.background.scrubber.restart(0)
        cluster.run_for(0.3)
    assert checked


@pytest.mark.parametrize(("operations", "is_waiting"), [(OPERATIONS_MAX, False), (OPERATIONS_MAX + 1, True)])
def test_no_checksum_is_added_to_a_large_batch(operations, is_waiting) -> None:
    cluster = ThreeMembers(scrub_period_s=5.0)
    process = cluster.elect()
    cluster.run_for(2.0)
    backend = type(process.member.state.backend)
    with (
        patch.object(backend, "has_all_sums", False),
        patch.object(backend, "pending_operations", operations, create=True),
        patch("etcdpy.server.repair.scrubber.check_small_buckets", return_value=[]) as check,
        patch("etcdpy.server.repair.scrubber.CrossCheck"),
    ):
        process.runtime.background.scrubber.restart(0)
        cluster.run_for(0.3)
    assert check.called != is_waiting


def test_an_urgent_pass_ignores_the_period_and_waits_for_its_own_fetches() -> None:
    cluster = ThreeMembers(scrub_period_s=0.0)
    process = cluster.elect()
    cluster.run_for(3.0)
    scrubber = process.runtime.background.scrubber
    done = Mock()
    with (
        patch.object(process.backend, "is_cold", True),
        patch.object(process.backend, "fetch", return_value=True) as fetch,
        patch("etcdpy.server.repair.scrubber.check_small_buckets", return_value=[]) as read,
    ):
        for _ in range(2):
            scrubber.hurry(done)
            cluster.run_for(0.3)
    abandoned, current = (
        call.args[2] for call in fetch.call_args_list if call.args[1] is fetch_small_buckets
    )
    process.run_pending(abandoned)
    cluster.run_for(0.3)
    assert (read.called, done.called) == (False, False)
    process.run_pending(current)
    cluster.run_until(lambda: done.called)


def test_an_entry_of_an_earlier_release_gets_its_checksum_once_the_disk_has_room() -> None:
    cluster = ThreeMembers(scrub_period_s=0.0, auto_maintenance=False)
    process = cluster.elect()
    cluster.propose(process, "put", pb.PutRequest(key=b"key", value=b"value"))
    cluster.run_for(0.5)
    member = process.member
    backend = member.state.backend
    entry = backend.get(Bucket.INDEX, b"key") or b""
    backend.put(Bucket.INDEX, b"key", entry[:-DEPTH_BYTES])

    def scrub() -> bytes | None:
        done = Mock()
        process.runtime.background.scrubber.hurry(done)
        cluster.run_until(lambda: done.called)
        assert not member.state.damage.findings
        return backend.get(Bucket.INDEX, b"key")

    with patch.object(type(member), "is_short_of_disk", PropertyMock(return_value=True), create=True):
        assert scrub() == entry[:-DEPTH_BYTES]
    assert scrub() == entry

"""The client while servers are killed: every event arrives once, and no put is applied twice."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, prefix
from tests.support.writers import Writer

if TYPE_CHECKING:
    from etcdpy.testing.servers import Servers

pytestmark = pytest.mark.release


KILLS = 3
WRITES_PER_STEP = 20
TIMEOUT_S = 30.0


def number_writer(client: Client) -> Writer:
    return Writer(lambda number: client.put("w/key", str(number)))


def check_history(seen: list[bytes], writer: Writer) -> None:
    assert len(set(seen)) == len(seen), "a value was written twice"
    unknown = {b"%d" % number for number in writer.unknown}
    acknowledged = [b"%d" % number for number in writer.acknowledged]
    assert [value for value in seen if value not in unknown] == acknowledged


def read_history(client: Client, start_revision: int, last: bytes) -> list[bytes]:
    seen = []
    with client.watch("w/key", start_revision=start_revision) as watch:
        while not seen or seen[-1] != last:
            seen += [event.value for event in watch.next_batch(TIMEOUT_S).events]
    return seen


def test_watch_and_writes_are_exact_while_the_server_is_killed(either_servers: Servers) -> None:
    with either_servers.single() as server, Client(server.endpoint) as client:
        first = client.get("w/key").header.revision + 1
        with client.watch(prefix("w/")) as watch, client.lease(60) as lease, number_writer(client) as writer:
            for _ in range(KILLS):
                writer.wait_for_progress(WRITES_PER_STEP)
                server.kill()
                server.start()
            writer.wait_for_progress(WRITES_PER_STEP)
            writer.stop(TIMEOUT_S)
            assert not lease.is_lost
            last = client.put("w/key", "end").header.revision
            seen = []
            while watch.revision < last:
                seen += [event.value for event in watch.next_batch(TIMEOUT_S).events]
        assert seen.pop() == b"end"
        check_history(seen, writer)
        assert read_history(client, first, b"end")[:-1] == seen


def test_watch_and_writes_are_exact_while_members_are_killed(candidate_servers: Servers) -> None:
    # A write that was forwarded to a killed leader gets no response, so the writer has a short timeout.
    with candidate_servers.cluster(3) as cluster, Client(cluster.endpoints) as client:
        with client.watch(prefix("w/")) as watch, number_writer(client.within(0.5)) as writer:
            for member in cluster.members[:2]:
                writer.wait_for_progress(WRITES_PER_STEP)
                cluster.kill(member)
                writer.wait_for_progress(WRITES_PER_STEP)
                cluster.start_member(member)
            writer.stop(TIMEOUT_S)
            last = client.put("w/key", "end").header.revision
            seen = []
            while watch.revision < last:
                # A write that has timed out can still be applied after the last one.
                events = watch.next_batch(TIMEOUT_S).events
                seen += [event.value for event in events if event.kv.mod_revision <= last]
        assert seen.pop() == b"end"
        check_history(seen, writer)

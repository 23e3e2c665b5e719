"""The client while servers are killed: every event arrives once, and no put is applied twice."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from etcdpy.client import Client, EtcdError, prefix
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from etcdpy.testing.servers import Servers


KILLS = 3
TIMEOUT_S = 30.0


class Writer:
    """Writes increasing numbers in a thread and records which are acknowledged or possibly applied."""

    def __init__(self, client: Client) -> None:
        self.acknowledged: list[bytes] = []
        self.unknown: list[bytes] = []
        self._client = client
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def _write(self) -> None:
        number = 0
        while not self._stop.is_set():
            number += 1
            value = b"%d" % number
            try:
                self._client.put("w/key", value)
                self.acknowledged.append(value)
            except EtcdError as error:
                if error.maybe_applied:
                    self.unknown.append(value)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join(TIMEOUT_S)
        assert not self._thread.is_alive()


def check_history(seen: list[bytes], writer: Writer) -> None:
    assert len(set(seen)) == len(seen), "a value was written twice"
    unknown = set(writer.unknown)
    assert [value for value in seen if value not in unknown] == writer.acknowledged
    assert set(seen) <= {*writer.acknowledged, *writer.unknown}


def wait_for_writes(writer: Writer, count: int = 20) -> None:
    goal = len(writer.acknowledged) + count
    eventually(lambda: len(writer.acknowledged) >= goal)


def read_history(client: Client, start_revision: int, last: bytes) -> list[bytes]:
    seen = []
    with client.watch("w/key", start_revision=start_revision) as watch:
        while not seen or seen[-1] != last:
            seen += [event.value for event in watch.next_batch(TIMEOUT_S).events]
    return seen


def test_watch_and_writes_are_exact_while_the_server_is_killed(either_servers: Servers) -> None:
    with either_servers.single() as server, Client(server.endpoint) as client:
        first = client.get("w/key").header.revision + 1
        with client.watch(prefix("w/")) as watch, client.lease(60) as lease:
            writer = Writer(client)
            for _ in range(KILLS):
                wait_for_writes(writer)
                server.kill()
                server.start()
            wait_for_writes(writer)
            writer.stop()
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
        with client.watch(prefix("w/")) as watch:
            writer = Writer(client.within(0.5))
            for member in cluster.members[:2]:
                wait_for_writes(writer)
                cluster.kill(member)
                wait_for_writes(writer)
                cluster.start_member(member)
            writer.stop()
            last = client.put("w/key", "end").header.revision
            seen = []
            while watch.revision < last:
                # A write that has timed out can still be applied after the last one.
                events = watch.next_batch(TIMEOUT_S).events
                seen += [event.value for event in events if event.kv.mod_revision <= last]
        assert seen.pop() == b"end"
        check_history(seen, writer)

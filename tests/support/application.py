"""A client that lives through a recovery: it keeps a view, a watch, a lease and a lock.

Healthy members do not prove that a recovery has worked. Open an `Application` before the failure, and call
`check` when the cluster is back at one of the same endpoints.
"""

import itertools
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self

import pytest

from etcdpy.client import Client, prefix
from etcdpy.client.errors import CompactedError, EtcdError, LeaseNotFound
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterable

FOLDER = "application/"
DATA = prefix(f"{FOLDER}data/")
LOCK, LEASED = f"{FOLDER}lock", f"{FOLDER}leased"
LOAD = prefix(f"{FOLDER}load/")
LOAD_PAUSE_S = 0.02
# Outlasts every test. No renewal is due meanwhile, so `check` sends one.
TTL_S = 3600
SECONDS_MAX = 60.0


class Application:
    """A context manager. All its keys are in `FOLDER`. `settings` are those of `Client`.

    A view reads all keys again whenever it reconnects. The watch is like that of Kubernetes: it resumes at
    its revision, and reads all keys again only if that revision is compacted.

    Attributes:
        relists: how often the watch has found its revision compacted.
    """

    def __init__(self, endpoints: str | Iterable[str], **settings: Any) -> None:
        self.client = Client(endpoints, **{"timeout": SECONDS_MAX, **settings})
        self.relists = self._writes = 0

    def __enter__(self) -> Self:
        try:
            self._take_lease_and_lock()
            self._view = self.client.view(DATA)
            self._list()
            self.write()
        except BaseException:
            self.client.close()
            raise
        return self

    def __exit__(self, *_exception: object) -> None:
        self._lease.release()
        self.client.close()

    def write(self) -> bytes:
        """Write a new key, wait until the view and the watch show what is stored, and return the key."""
        self._writes += 1
        key = f"{FOLDER}data/{self._writes:04}".encode()
        eventually(lambda: self.client.put(key, "written"), SECONDS_MAX)
        stored = self.stored()
        eventually(lambda: set(self._view) == stored, SECONDS_MAX)
        eventually(lambda: self._watched() == stored, SECONDS_MAX)
        return key

    def stored(self) -> set[bytes]:
        """Return the keys of `write` that the cluster has."""
        return {one.key for one in self.client.get(DATA).kvs}

    def check(self, *, keeps_lease: bool = True) -> None:
        """Check that the application works, and that nobody else can take its lock.

        Args:
            keeps_lease: False if the recovered state predates the application. It must then notice that its
                lease and lock are gone, and take new ones.
        """
        self.write()
        assert self._renew() == keeps_lease, f"the lease was {'lost' if keeps_lease else 'kept'}"
        if not keeps_lease:
            assert not self.client.get(LEASED).kvs, "a key has outlived its lease"
            assert not self.client.txn([self._condition], []).succeeded, "the lost lock still guards writes"
            self._lease.release()
            self._take_lease_and_lock()
        assert self._lease.is_held
        assert LEASED.encode() in self._lease.time_to_live(keys=True).keys
        assert self.client.txn([self._condition], []).succeeded, "the lock no longer guards writes"
        assert not self.client.lock(LOCK).acquire(timeout=0), "the lock has two holders"

    def restart_watch(self) -> None:
        """Read all keys again, like a client that is restarted after `--force-new-cluster`."""
        self._watch.close()
        self._list()

    def _take_lease_and_lock(self) -> None:
        self._lease = self.client.lease(TTL_S)
        self.client.put(LEASED, "alive", lease=self._lease)
        self._lock = self.client.lock(LOCK, lease=self._lease)
        assert self._lock.acquire(SECONDS_MAX)
        self._condition = self._lock.condition

    def _renew(self) -> bool:
        try:
            self.client.keep_alive_once(self._lease)
        except LeaseNotFound:
            return False
        return True

    def _list(self) -> None:
        listed = self.client.get(DATA)
        self._cache = {one.key for one in listed.kvs}
        self._watch = self.client.watch(DATA, start_revision=listed.header.revision + 1)

    def _watched(self) -> set[bytes]:
        try:
            while True:
                self._cache.update(event.kv.key for event in self._watch.next_batch(0).events)
        except CompactedError as error:
            # Our client reports this as a compaction. That of Kubernetes would miss events instead.
            if "has gone back" in str(error):
                pytest.fail(str(error))
            self.relists += 1
            self._list()
        except TimeoutError:
            pass  # all events are read
        return self._cache


class Load:
    """Writes new keys from a thread, beside a watch that must get each of their events once and in order."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._acknowledged: set[bytes] = set()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._write_until_stopped, daemon=True)

    def start(self) -> None:
        self._watch = self._client.watch(LOAD, start_revision=self._client.get(LOAD).header.revision + 1)
        self._thread.start()

    def stop_and_verify(self) -> None:
        assert self._thread.is_alive(), "the writer has failed"
        self._stopping.set()
        self._thread.join()
        self.check_kept()
        stored = self._client.get(LOAD)
        last_revision = max(record.mod_revision for record in stored.kvs)
        seen = []
        while not seen or seen[-1].mod_revision < last_revision:
            seen += [event.kv for event in self._watch.next_batch(SECONDS_MAX).events]
        self._watch.close()
        seen = [record for record in seen if record.mod_revision <= last_revision]
        revisions = [record.mod_revision for record in seen]
        assert revisions == sorted(set(revisions)), "events are repeated or out of order"
        # A put that the client has retried can have been applied twice.
        expected = {(record.key, version + 1) for record in stored.kvs for version in range(record.version)}
        assert {(record.key, record.version) for record in seen} == expected, "events are missing"

    def check_kept(self) -> None:
        assert self._acknowledged, "no write was acknowledged"
        lost = self._acknowledged - {record.key for record in self._client.get(LOAD).kvs}
        assert not lost, f"acknowledged writes are lost: {sorted(lost)}"

    def _write_until_stopped(self) -> None:
        for number in itertools.count():
            key = f"{FOLDER}load/{number:06}".encode()
            with suppress(EtcdError):  # a put that is in flight when its member stops has an unknown outcome
                self._client.put(key, "written")
                self._acknowledged.add(key)
            if self._stopping.wait(LOAD_PAUSE_S):
                return

"""Reads entries from the WAL for followers that need entries the leader no longer holds in memory.

This is much cheaper than sending a snapshot of a large database, and the follower keeps serving its clients.
If the WAL does not have the entries either, the follower gets a snapshot.
"""

from collections.abc import Callable

from etcdpy.raft import codec as raft_codec
from etcdpy.storage.wal import EntryReader, EntryUnavailable
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.raft.raw_node import RawNode
lazy from etcdpy.server.disk.log_writer import RaftStorage
lazy from etcdpy.server.interfaces.scheduler import Scheduler


class _Follower:
    """The WAL reader for one follower, with the index and term of the last entry read."""

    def __init__(self, reader: EntryReader) -> None:
        self.reader = reader
        self.index = -1
        self.term = 0


class CatchUp:
    """The job that reads compacted entries from the WAL for Raft. Each step sends one message."""

    def __init__(
        self,
        node: RawNode,
        storage: RaftStorage,
        scheduler: Scheduler,
        wake_loop: Callable[[], None],
        log: Logger,
    ) -> None:
        self._node = node
        self._storage = storage
        self._scheduler = scheduler
        self._wake_loop = wake_loop
        self._log = log
        self._followers: dict[int, _Follower] = {}
        self.wake = scheduler.job("catch_up", self._step, node.lagging_followers.__len__).wake

    def _step(self) -> bool:
        node = self._node
        wanted = node.next_lagging_follower()
        if wanted is None:
            return False
        follower_id, previous = wanted
        try:
            self._send(follower_id, previous)
        except EntryUnavailable as error:
            self._followers.pop(follower_id, None)
            self._log.info("follower needs a snapshot", to=f"{follower_id:x}", reason=str(error))
            node.send_snapshot(follower_id)
        self._wake_loop()
        return bool(node.lagging_followers)

    def _send(self, follower_id: int, previous: int) -> None:
        """Read the entries that follow index `previous`, and pass them to Raft."""
        node = self._node
        follower = self._followers.get(follower_id)
        if follower is None:
            follower = _Follower(self._storage.entry_reader())
            self._followers[follower_id] = follower
        # A message includes the term of the preceding entry. Read that entry too if its term is not cached.
        low = previous + 1 if follower.index == previous else previous
        # Compacted entries are committed, but beyond `saved_index` the WAL may still hold an entry that has
        # since been replaced.
        high = min(node.first_index - 1, node.saved_index)
        if low > high:
            raise EntryUnavailable(f"entry {low} is not saved yet")
        entries = raft_codec.decode_entries(follower.reader.read(low, high, self._scheduler.rows_max))
        if not entries:
            return
        assert (entries[0].index, entries[-1].index) == (low, low + len(entries) - 1), (low, len(entries))
        previous_term = entries[0].term if low == previous else follower.term
        follower.index = entries[-1].index
        follower.term = entries[-1].term
        if low == previous:
            del entries[0]
        if entries:
            node.send_compacted_entries(follower_id, previous_term, entries)

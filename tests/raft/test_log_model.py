"""The log compared with a list of all entries, and with a disk whose writes overlap changes of the log."""

import random
from dataclasses import replace

import pytest

from etcdpy.raft.errors import LogDiverged
from etcdpy.raft.log import Log
from etcdpy.raft.messages import ConfState, Entry, EntryType, Snapshot
from tests.support.tiers import sized


@pytest.mark.parametrize("seed", range(sized(10, 200)))
def test_log_equals_the_model(seed: int) -> None:
    rng = random.Random(seed)
    machine = LogMachine(rng)
    steps = [machine.append, machine.replace_suffix, machine.repeat_append, machine.save, machine.commit]
    steps += [machine.compact, machine.restore, machine.restart]
    for step in rng.choices(steps, [8, 8, 4, 12, 4, 4, 1, 1], k=150):
        step()
        machine.check_entries()
        machine.check_searches()


class LogMachine:
    """Random operations on one log."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.log = Log(0, 0, [])
        self.entries = [Entry(0, 0)]  # by index, including the compacted ones
        self.term = 1
        self.compacted = self.committed = self.saved = 0
        self.origin = 0  # the log has never seen the entries up to this index
        self.snapshot: Snapshot | None = None
        self.writing: tuple[list[Entry], Snapshot | None] = [], None

    @property
    def last(self) -> int:
        return len(self.entries) - 1

    def new_entries(self) -> list[Entry]:
        """Add some entries to the model, and return them."""
        first = self.last + 1
        for index in range(first, first + self.rng.randint(1, 3)):
            kind = self.rng.choice([*EntryType, *[EntryType.NORMAL] * 4])
            self.entries.append(Entry(self.term, index, kind, bytes(self.rng.randrange(3))))
        return self.entries[first:]

    # Operations.

    def append(self) -> None:
        self.log.append(self.new_entries())

    def replace_suffix(self) -> None:
        """Receive the entries of a new leader, after some that the log already has."""
        kept = self.rng.randint(max(self.committed, self.last - 3), self.last)
        previous = self.entries[self.rng.randint(self.committed, kept)]
        del self.entries[kept + 1 :]
        self.saved = min(self.saved, kept)
        self.term += 1
        self.new_entries()
        sent = self.entries[previous.index + 1 :]
        for wrong_term in (previous.term - 1, previous.term + 1):
            assert not self.log.maybe_append(previous.index, wrong_term, sent)
        assert self.log.maybe_append(previous.index, previous.term, sent)

    def repeat_append(self) -> None:
        """Receive a delayed message. It must not remove later entries."""
        previous, *sent = self.entries[self.rng.randint(self.committed, self.last) :][:3]
        assert self.log.maybe_append(previous.index, previous.term, [replace(entry) for entry in sent])

    def save(self) -> None:
        """Finish a write and start the next one. A write counts only if none of its entries was replaced."""
        written, snapshot = self.writing
        if snapshot is not None:
            self.log.snapshot_saved(snapshot)
            if snapshot == self.snapshot:
                self.snapshot = None
        if written:
            self.log.stable_to(written[-1].index, written[-1].term)
            if all(entry in self.entries for entry in written):
                self.saved = max(self.saved, written[-1].index)
        self.writing = self.log.unstable_entries(), self.log.pending_snapshot

    def commit(self) -> None:
        with pytest.raises(LogDiverged):
            self.log.commit_to(self.last + 1)
        index = self.rng.randint(self.compacted, self.last)
        self.log.commit_to(index)
        self.committed = max(self.committed, index)

    def compact(self) -> None:
        self.log.applying = self.committed
        self.log.applied_to(self.committed)
        self.compacted = self.rng.randint(self.compacted, min(self.committed, self.saved))
        self.log.compact_to(self.compacted)

    def restore(self) -> None:
        """Receive a snapshot of a new leader, which may end before the log does."""
        del self.entries[self.rng.randint(self.committed, self.last) + 1 :]
        self.term += 1
        self.new_entries()
        self.snapshot = Snapshot(self.last, self.term, ConfState([1]))
        self.log.restore(self.snapshot)
        self.origin = self.compacted = self.committed = self.saved = self.last

    def restart(self) -> None:
        del self.entries[self.saved + 1 :]
        start, *kept = self.entries[self.compacted :]
        self.log = Log(start.index, start.term, kept)
        self.origin = self.committed = self.compacted
        self.snapshot, self.writing = None, ([], None)

    # Checks.

    def check_entries(self) -> None:
        log, kept = self.log, self.entries[self.compacted + 1 :]
        assert (log.first_index, log.committed, log.last_index) == (
            self.compacted + 1,
            self.committed,
            self.last,
        )
        assert log.entries(log.first_index, self.last) == kept
        assert log.unstable_entries() == self.entries[self.saved + 1 :]
        assert log.pending_snapshot == self.snapshot
        terms = [entry.term for entry in self.entries[self.compacted :]]
        assert [log.term_at(index) for index in range(self.compacted - 1, self.last + 2)] == [
            None,
            *terms,
            None,
        ]
        assert log.last_term == terms[-1]
        sizes = [len(entry.encoded) for entry in kept]
        assert log.size_bytes == sum(sizes)
        removed = self.rng.randint(0, len(kept))
        assert log.entries(log.first_index, self.compacted + removed) == kept[:removed]
        assert log.find_compaction_index(sum(sizes[removed:])) == self.compacted + removed
        assert log.find_compaction_index(0, self.committed) == self.committed

    def check_searches(self) -> None:
        log, rng = self.log, self.rng
        ours = self.entries[-1].term, self.last
        term, index = (number + rng.randint(-1, 1) for number in ours)
        assert log.is_up_to_date(index, term) == ((term, index) >= ours)

        low, high = (rng.randint(self.compacted - 2, self.last) for _ in range(2))
        types = {entry.type for entry in self.entries[self.compacted + 1 :] if low <= entry.index <= high}
        assert log.has_conf_change(low, high) == bool(types - {EntryType.NORMAL})

        index, term = (
            rng.randint(self.origin, self.last),
            rng.randint(self.entries[self.origin].term, self.term),
        )
        found = [entry for entry in self.entries[: index + 1] if entry.term <= term][-1]
        known_term = found.term if found.index >= self.compacted else 0
        assert log.find_term_at_most(index, term) == (found.index, known_term)

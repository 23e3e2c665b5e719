"""Archives with random overlaps, gaps and unreadable files, compared with a brute-force search."""

import random
from contextlib import suppress

import pytest

from etcdpy.operations.backup import catalog as catalog_module
from etcdpy.operations.backup import names
from etcdpy.operations.backup.errors import BackupError, DamagedError, StoreError
from etcdpy.operations.backup.format import Gap
from etcdpy.operations.backup.retention import prune
from tests.operations.backup.archives import SECOND, History, back_to, read_moment
from tests.support.tiers import sized

pytestmark = pytest.mark.release


class RandomArchive(History):
    """Remembers what it has written and damaged, so that the oracle reads no file."""

    def __init__(self, seed):
        super().__init__()
        self.rng = rng = random.Random(seed)
        self.bases, self.headers, self.faults = {self.base(5).name: 5}, {}, {}
        self.upload(6)
        for _ in range(rng.randrange(4)):
            index, kind = rng.randrange(6, 70), rng.choice(("base", "gap", "unrecorded gap", "branch"))
            if kind != "branch":
                self.bases[self.base(index, Gap(5, "down") if kind == "gap" else None).name] = index
            if kind != "base":
                self.upload(index + 1)
        for _ in range(rng.choice((0, 1, 1, 2, 3))):
            self.break_a_file()
        self.store.before = self.refuse

    def upload(self, first):
        last, longest = first + self.rng.randrange(60), self.rng.choice((1, 3, 12, 80))
        while first <= last:
            header = self.segment(first, first + self.rng.randrange(longest))
            self.headers[header.name], first = header, header.last_index + 1

    def break_a_file(self):
        """Prefer long segments, because they hide the most."""
        sizes = {name: len(one.marks) for name, one in self.headers.items()} | dict.fromkeys(self.bases, 5)
        [name], files = self.rng.choices(list(sizes), list(sizes.values())), self.store.contents
        if name in self.faults:
            return
        kinds = ["deleted", "header"] + (["truncated", "body", "refused"] if name in self.headers else [])
        self.faults[name] = fault = self.rng.choice(kinds)
        data = files.pop(name)
        changed = {"header": b"x", "truncated": data[:-1], "body": data[:-1] + bytes([data[-1] ^ 1])}
        if fault != "deleted":
            files[name] = changed.get(fault, data)

    def refuse(self, operation, name):
        if operation == "read" and self.faults.get(name) == "refused":
            raise StoreError(f"cannot read {name}")

    def restorable(self):
        """The oracle: return each index that an intact base and intact segments lead to."""
        intact = self.store.contents.keys() - self.faults.keys()
        entries = {mark.index for name in intact & self.headers.keys() for mark in self.headers[name].marks}
        states = {self.bases[name] for name in intact & self.bases.keys()}
        for index in sorted(entries):
            if index - 1 in states:
                states.add(index)
        return states

    def holes(self):
        present = [one for name, one in self.headers.items() if name in self.store.contents]
        return set(range(300)) - {mark.index for one in present for mark in one.marks}

    def files_after(self, index):
        ends = self.bases | {name: one.last_index for name, one in self.headers.items()}
        return [name for name, end in ends.items() if end > index and name in self.store.contents]

    def has_unprovable_link(self):
        """Whether a segment continues an unreadable one, and so does not fit another with that end."""
        ends = [one.last_index for one in self.headers.values()]
        lost = [name for name in self.headers if self.faults.get(name) in ("deleted", "header", "refused")]
        return any(ends.count(self.headers[name].last_index) > 1 for name in lost)

    def restore(self, **moment):
        """Read a moment as a restore does. Return its index and the warnings, or None and the error."""
        catalog = self.catalog()
        for _ in range(10):
            try:
                base, entries = read_moment(catalog, **moment)
            except DamagedError as error:
                catalog.exclude(error)
            except BackupError as error:
                return None, str(error)
            else:
                assert entries == self.entries(base + 1, base + len(entries))
                return base + len(entries), " ".join(map(str, catalog.problems.values()))
        raise AssertionError("the same file was chosen again")


@pytest.fixture(autouse=True)
def long_logs(monkeypatch):
    monkeypatch.setattr(catalog_module, "CHECKED_LOCAL_MAX", 0)


def test_the_newest_state_is_found_or_the_file_that_may_hide_it_is_named():
    for seed in range(sized(150, 5000)):
        archive = RandomArchive(seed)
        best, faults = max(archive.restorable(), default=0), archive.faults
        later = archive.files_after(best)
        index, text = archive.restore()
        if index is not None:
            assert index == best, seed
            for name in later:
                # Only its own header shows that such a file is long.
                assert archive.headers[name].first_index <= best, seed
                assert faults[name] == "header" or (faults[name] == "refused" and len(faults) > 1), seed
                assert name in text or "may hide later writes" in text, seed
        elif best:
            assert later or "refused" in faults.values() or archive.has_unprovable_link(), seed
            holes = [f"{names.segment_name(archive.id, one)} is missing" for one in archive.holes()]
            assert any(name in text for name in (*faults, *holes, "different histories")), seed


def test_a_named_point_is_found_if_intact_files_lead_to_it():
    for seed in range(sized(100, 5000)):
        archive = RandomArchive(seed)
        states = archive.restorable()
        point = archive.rng.randint(1, max(states, default=1))
        by_revision, _ = archive.restore(revision=point)
        by_time, _ = archive.restore(time_ns=point * SECOND)
        if point not in states:
            assert (by_revision, by_time) == (None, None), seed
        elif "refused" not in archive.faults.values() and not archive.has_unprovable_link():
            assert (by_revision in states, by_time) == (True, point), seed
            assert by_revision >= point, seed
        else:
            assert by_time in (None, point), seed


def test_pruning_keeps_each_state_of_the_retention_and_each_refused_file():
    for seed in range(sized(100, 5000)):
        archive = RandomArchive(seed)
        oldest = archive.rng.choice(list(archive.bases.values()))
        promised = {index for index in archive.restorable() if index >= oldest}
        with suppress(StoreError):
            prune(archive.archive, archive.id, back_to(oldest))
        assert promised <= archive.restorable(), seed
        refused = {name for name, fault in archive.faults.items() if fault == "refused"}
        assert refused <= archive.store.contents.keys(), seed

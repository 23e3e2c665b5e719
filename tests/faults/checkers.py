"""Checks the history of a run. Each checker yields a text for each violation.

The log of changes gives the order of all writes, and each response names its revision. So linearizability
needs no search: a history is linearizable if this one order explains all responses and respects real time.
That also holds across keys and with equal values, and it takes O(n log n) steps.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from itertools import accumulate, groupby, zip_longest
from operator import attrgetter
from typing import TYPE_CHECKING

from tests.faults.history import LEASE_PREFIX, Change, History, LeaseEnd, Operation, Outcome, Promise

if TYPE_CHECKING:
    from collections.abc import Iterator

_revision = attrgetter("revision")


class Timeline:
    """Looks up the state of a key at a revision, and the revision that clients knew at a time."""

    def __init__(self, history: History) -> None:
        self.writes = {
            revision: tuple((change.key, change.value) for change in changes)
            for revision, changes in groupby(history.log, _revision)
        }
        self._changes: dict[str, list[Change]] = defaultdict(list)
        for change in history.log:
            self._changes[change.key].append(change)
        self.answered = [one for one in history.operations if one.outcome is Outcome.OK]
        self.answered.sort(key=attrgetter("end"))
        self._newest = [0, *accumulate(map(_revision, self.answered), max)]

    def state(self, key: str, revision: int) -> Change | None:
        changes = self._changes[key]
        position = bisect_right(changes, revision, key=_revision)
        return changes[position - 1] if position and changes[position - 1].value is not None else None

    def known_before(self, time: float) -> int:
        """Return the highest revision of all responses that arrived before this time."""
        return self._newest[bisect_left(self.answered, time, key=attrgetter("end"))]


def changes_store(operation: Operation, state: Change | None) -> bool:
    """Return whether an operation creates a revision if its key is in this state."""
    if operation.expected not in (None, state.revision if state else 0):
        return False
    return any(value is not None or state is not None for _, value in operation.writes)


def check_at_most_once(history: History) -> Iterator[str]:
    """Each revision needs a request of its own: an acknowledged one, or one with an unknown outcome."""
    timeline = Timeline(history)
    acknowledged = Counter(one.revision for one in timeline.answered if changes_store(one, one.seen))
    requests = defaultdict(list)
    for operation in history.operations:
        requests[operation.writes].append(operation)
    unused = {
        writes: [one for one in same if one.outcome is Outcome.UNKNOWN] for writes, same in requests.items()
    }
    for revision, writes in timeline.writes.items():
        if acknowledged[revision] > 1:
            yield f"{acknowledged[revision]} writes were acknowledged with revision {revision}"
        is_expiry = all(key.startswith(LEASE_PREFIX) and value is None for key, value in writes)
        if acknowledged[revision] or is_expiry:
            continue
        # A request can take effect at any time after its start, so any candidate is as good as another.
        for one in unused.get(writes, ()):
            is_sent = timeline.known_before(one.start) < revision
            if is_sent and changes_store(one, timeline.state(one.key, revision - 1)):
                unused[writes].remove(one)
                break
        else:
            same = requests.get(writes, [])
            yield f"no request is left for revision {revision}, {writes}; {len(same)} such: {same[-2:]}"


def check_linearizability(history: History) -> Iterator[str]:
    """Each response matches the log at its revision, which is not older than that of an earlier response."""
    timeline = Timeline(history)
    newest = max(timeline.writes, default=1)
    for one in timeline.answered:
        is_write = changes_store(one, one.seen)
        read_at = one.revision - is_write
        if read_at < (known := timeline.known_before(one.start)):
            yield f"revision {known} was acknowledged before the start of {one}"
        elif one.revision > newest or (is_write and timeline.writes.get(one.revision) != one.writes):
            yield f"the log has {timeline.writes.get(one.revision)} at the revision of {one}"
        elif one.seen != (state := timeline.state(one.key, read_at)):
            yield f"the log has {state} before {one}"


def check_watches(history: History) -> Iterator[str]:
    """The log has no gap, and each watcher has received exactly the log."""
    for expected, (revision, _) in enumerate(groupby(history.log, _revision), start=2):
        if revision != expected:
            yield f"the log has revision {revision} in place of {expected}"
            break
    versions: dict[str, int] = {}
    for change in history.log:
        if change.version != (0 if change.value is None else versions.get(change.key, 0) + 1):
            yield f"{change} follows version {versions.get(change.key, 0)}"
        versions[change.key] = change.version
    for name, events in history.watches.items():
        for received, logged in zip_longest(events, history.log):
            if received != logged:
                yield f"watcher {name} received {received} in place of {logged}"
                break


def check_leases(history: History) -> Iterator[str]:
    """No client learns of the end of a lease before the TTL has passed since a confirmed request was sent."""
    return iter(_early_ends(*_without_etcd(history)).values())


def early_ends_caused_by_etcd(history: History) -> list[str]:
    """Return the early ends that `check_leases` leaves out. `tests.faults.etcd_members` explains them."""
    counted, revoked = _early_ends(*_without_etcd(history)), set(history.etcd_revocations)
    return [
        f"{'revoked by a former leader' if lease in revoked else 'answered in its term'}: {text}"
        for lease, text in _early_ends(history.promises, history.lease_ends).items()
        if lease not in counted
    ]


def _without_etcd(history: History) -> tuple[list[Promise], list[LeaseEnd]]:
    """Return the promises and ends of leases, except for the answers and late revocations of etcd."""
    terms, revoked = set(history.etcd_terms), set(history.etcd_revocations)
    return (
        [one for one in history.promises if one.term not in terms],
        [one for one in history.lease_ends if one.term not in terms and one.lease not in revoked],
    )


def _early_ends(promises: list[Promise], ends: list[LeaseEnd]) -> dict[int, str]:
    longest = {one.lease: one for one in sorted(promises, key=lambda one: one.sent_at + one.ttl)}
    found: dict[int, str] = {}
    for end in sorted(ends, key=attrgetter("seen_at")):
        promise = longest.get(end.lease)
        if promise is not None and (early_s := promise.sent_at + promise.ttl - end.seen_at) > 0:
            found.setdefault(end.lease, f"a lease ended {early_s:.3f} s early: {promise}, {end}")
    return found


def check_final_state(history: History) -> Iterator[str]:
    """All members have the same hash, and the keys that the log leads to."""
    if len(set(history.hashes.values())) > 1:
        yield f"the hashes differ: {history.hashes}"
    latest = {change.key: change for change in history.log}
    expected = {change for change in latest.values() if change.value is not None}
    for name, contents in history.contents.items():
        if different := expected.symmetric_difference(contents):
            yield f"{name} and the log differ, first in {min(different, key=_revision)}"


CHECKERS = {
    "at most once": check_at_most_once,
    "linearizability": check_linearizability,
    "watches": check_watches,
    "leases": check_leases,
    "final state": check_final_state,
}


def coverage(history: History) -> dict[str, int]:
    """Count the cases that the checkers depend on. A run in which one is 0 has proved too little."""
    outcomes = Counter((bool(one.writes), one.outcome) for one in history.operations)
    promises, ends = _without_etcd(history)
    return {
        "acknowledged writes": outcomes[True, Outcome.OK],
        "writes with an unknown outcome": outcomes[True, Outcome.UNKNOWN],
        "reads": outcomes[False, Outcome.OK],
        "watch events": sum(map(len, history.watches.values())),
        "resumed watches": history.resumed_watches,
        "ended leases": len({one.lease for one in promises} & {one.lease for one in ends}),
    }

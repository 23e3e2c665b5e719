"""The advice names the steps that help in each state, and no others."""

import random
import re

import pytest

from etcdpy.proto.usage_pb2 import DatabaseUsage, KeyUsage, PrefixUsage, UsageAlarm, UsageReport, UsageRequest
from etcdpy.state.usage import DEPTH_DEFAULT, PREFIXES_DEFAULT
from etcdpy.state.usage.advice import advise, limitations
from etcdpy.state.usage.sums import UsageSums

MB = 1_000_000
OWN = UsageAlarm(member_id=1, name="NOSPACE")
OTHER = UsageAlarm(member_id=2, name="NOSPACE")
CORRUPT = UsageAlarm(member_id=2, name="CORRUPT")


def report(live, history=0, free=0, *, prefix=b"", has_history=True, **fields):
    """Return the report of a database with a quota of 100. Sizes are in MB."""
    database = {"member_id": 1, "members": 1, "revision": 5000, "quota_bytes": 100 * MB, **fields}
    in_use = (live + history) * MB
    total = PrefixUsage(prefix=prefix, keys=1000, live_bytes=live * MB)
    if has_history:
        total.history_bytes, total.versions = history * MB, 1000 + history
    return UsageReport(
        database=DatabaseUsage(size_bytes=in_use + free * MB, in_use_bytes=in_use, **database),
        prefixes=[total],
        rewritten_keys=[KeyUsage(key=b"k", writes=2)] if history else [],
        has_history=has_history,
    )


STATES = {
    "empty": (report(0), ""),
    "healthy": (report(40, 5, 5), ""),
    "much history": (report(10, 30), "compact defragment"),
    "many free pages": (report(10, 0, 30), "defragment"),
    "without a quota": (report(900, quota_bytes=-1), ""),
    "nearly full": (report(85), "raise-quota"),
    "full of history": (report(10, 90, alarms=[OWN]), "compact defragment disarm"),
    "automatic": (report(10, 90, alarms=[OWN], has_auto_maintenance=True), "compact scan-again"),
    "not automatic after all": (
        report(10, 0, 90, alarms=[OWN], has_auto_maintenance=True),
        "defragment disarm",
    ),
    "compacted": (report(10, 0, 90, alarms=[OWN]), "defragment disarm"),
    "defragmented": (report(10, alarms=[OWN]), "disarm"),
    "full of keys": (report(99, 1, alarms=[OWN]), "raise-quota disarm"),
    "too little history": (report(90, 10, alarms=[OWN]), "compact defragment raise-quota disarm"),
    "full volume": (
        report(10, 1, is_volume_full=True, alarms=[OWN]),
        "compact enlarge-volume defragment disarm",
    ),
    "no room for a copy": (report(10, 0, 90, volume_free_bytes=MB), "enlarge-volume defragment"),
    "another member is full": (report(10, alarms=[OTHER]), "check-members disarm"),
    "corrupt": (report(10, alarms=[OWN, CORRUPT]), "check-alarms"),
    "compacting": (report(99, is_compacting=True), "scan-again"),
    "etcd, sparse pages": (report(20, 79, has_history=False, compact_revision=5000), "defragment"),
    "one prefix": (report(99, prefix=b"/a/"), "scan-all"),
    "etcd, much history": (report(10, 90, has_history=False), "compact defragment"),
    "etcd, some history": (report(60, 40, has_history=False), "compact defragment raise-quota"),
    "etcd, compacted": (report(60, 40, has_history=False, compact_revision=5000), "raise-quota"),
    "etcd, only new keys": (report(99, has_history=False, revision=1001), "raise-quota"),
    "etcd 3.5": (
        report(9, alarms=[OWN], has_history=False, revision=9, quota_bytes=None),
        "raise-quota disarm",
    ),
}


@pytest.mark.parametrize("state", STATES)
def test_steps(state):
    found, actions = STATES[state]
    assert [step.action for step in advise(found)] == actions.split()


def test_all_members_of_a_cluster_are_defragmented():
    assert advise(report(10, 0, 90, members=3))[0].arguments[-2:] == ("defrag", "--cluster")
    assert advise(report(10, 0, 90))[0].arguments[-1] == "defrag"


def test_a_complete_report_has_no_notes():
    assert limitations(report(1)) == []
    assert (
        len(limitations(report(1, prefix=b"a", has_history=False, quota_bytes=None, is_compacting=True))) == 4
    )


def advice_to_delete(sizes, depth=DEPTH_DEFAULT):
    """Return the advice for a full database, whose keys have these sizes."""
    sums = UsageSums(UsageRequest(separator=b"/", depth=depth, prefixes_max=PREFIXES_DEFAULT))
    for key in sorted(sizes):
        sums.add(key.encode(), sizes[key], 0, 1, 1)
    found = sums.finish()
    found.has_history = True
    found.database.CopyFrom(report(99).database)
    return advise(found)[0].text


def named_prefix(sizes, depth=DEPTH_DEFAULT):
    named = re.search(r"The largest prefix is (\S+)", advice_to_delete(sizes, depth))
    return named and named[1]


def spread(pattern, count, size):
    return {pattern.format(number): size // count for number in range(count)}


@pytest.mark.parametrize(
    ("pattern", "named"),
    [
        ("/logs/host-{}/line", "/logs/"),
        ("/logs/host/{}", "/logs/host/"),
        ("/app/blob-{}", "/app/"),
        ("session:{}", None),
        ("/tenant-{}/key", None),
    ],
)
def test_a_small_prefix_is_not_named_for_deletion(pattern, named):
    assert named_prefix({"/app/config/key": 5 * MB, **spread(pattern, 100, 95 * MB)}) == named


def test_the_named_prefix_has_its_size():
    text = advice_to_delete({"/app/key": 5 * MB, "/logs/key": 95 * MB})
    assert text.endswith("The largest prefix is /logs/ (95 MB, 95 % of the current values).")


def test_the_named_prefix_holds_most_of_the_data():
    named_count = 0
    for seed in range(300):
        rng = random.Random(seed)
        sizes = {}
        for _ in range(rng.randint(1, 6)):
            parts = rng.choices(["a", "b", "c:{0}", "{0}"], k=rng.randint(1, 4))
            pattern = rng.choice(["", "/"]) + "/".join(parts)
            sizes |= spread(pattern, rng.choice([1, 3, 50]), rng.randint(1, 30) ** 2 * MB)
        if named := named_prefix(sizes, depth=rng.randint(1, 4)):
            named_count += 1
            held = sum(size for key, size in sizes.items() if key.startswith(named))
            assert 2 * held > sum(sizes.values()), (seed, named)
    assert 50 < named_count < 250

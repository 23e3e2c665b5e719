"""One member's database is damaged in 300 ways. Nobody gets a changed record, and the member heals itself.

The cases share a cluster of three voters and a learner, which is replaced after a failure. The name of a case
and `--seed` determine its choices; the layout of the file also depends on timing, so a failure describes the
damage. `conftest` prints a table of the outcomes.
"""

import contextlib
import itertools
import os
import shutil
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.backend.buckets import NAMES, TAILS_NAME, Bucket
from tests.damage.faults import LMDB_PAGES, PAGE_FAULTS, inflict
from tests.damage.pages import FREE_LIST, MAIN, Image, Misnumbered, Unsound
from tests.damage.reads import Reads
from tests.damage.supervised import CHURNED, DAMAGED, OURS, STEADY, SupervisedCluster
from tests.operations.backup.drill import run_utl
from tests.support.client import Client

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.release


TABLES = [name.decode() for name in (*NAMES.values(), TAILS_NAME) if name != NAMES[Bucket.HISTORY]]
SITUATIONS = list(itertools.product(("leader", "follower", "learner"), ("stopped", "running")))
# Only the scrubber finds a changed index. Until then, a read may miss a key or return another revision of it.
UNCHECKED_BY_READS = ("index", "links", "tails", *LMDB_PAGES)
SHORT_FORM = (
    "follower-running-bit-key",
    "leader-stopped-zeroed-index",
    "learner-running-stale-lease",
    "follower-stopped-deleted-file1",
)


@dataclass(frozen=True)
class Case:
    role: str
    state: str
    fault: str
    target: str

    def __str__(self) -> str:
        return f"{self.role}-{self.state}-{self.fault}-{self.target}"


def all_cases() -> Iterator[Case]:
    """Yield each fault of a page in four of the six situations, and the faults of the file in all."""
    situations = itertools.cycle(SITUATIONS)
    for target, fault in itertools.product((*TABLES, *LMDB_PAGES), PAGE_FAULTS):
        yield from (Case(*next(situations), fault, target) for _ in range(4))
    for situation in SITUATIONS:
        yield from (Case(*situation, "truncated", f"file{number}") for number in (1, 2, 3))
        yield Case(*situation, "deleted", "file1")


class Stage:
    """The shared cluster, and earlier states of each member's file."""

    def __init__(self, directory: pytest.TempPathFactory) -> None:
        place = directory.mktemp("seeded")
        self.archive = place / "archive"
        backup = (f"--backup-url={self.archive.as_uri()}", "--backup-interval=1s")
        self.cluster = SupervisedCluster(
            place, 3, "--scrub-period=500ms", "--snapshot-catchup-entries=30", *backup
        )
        self.images: dict[str, list[Image]] = {}
        self.is_sound = False

    def start(self) -> None:
        cluster = self.cluster
        cluster.start()
        cluster.fill()
        cluster.join(cluster.new_member("learner", OURS), learner=True)
        self.remember_files()

    def remember_files(self) -> None:
        for member, image in zip(self.cluster.members, self.cluster.settle(), strict=True):
            self.images[member.name] = [*self.images.get(member.name, [])[-8:], image]

    def renew_history(self, rng: Random, rounds: int) -> Reads:
        """Compact, write new history, and return the reads of it."""
        cluster = self.cluster
        first = cluster.write([pb.PutRequest(key=b"first")])
        cluster.attempt(pb.CompactionRequest(revision=first, physical=True))
        for _ in range(rounds):
            last = cluster.churn(rng)
            self.remember_files()
        return Reads(first, last, rng.sample(STEADY, 30), self.archive)


@pytest.fixture(scope="module")
def stages() -> Iterator[list[Stage]]:
    current: list[Stage] = []
    yield current
    for stage in current:
        stage.cluster.stop()
        if stage.is_sound:
            shutil.rmtree(stage.cluster.directory)


@pytest.fixture
def stage(stages: list[Stage], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    if not stages or not stages[-1].is_sound:
        stages.append(Stage(tmp_path_factory))
        stages[-1].start()
    stage = stages[-1]
    stage.is_sound = False
    for member in stage.cluster.members:
        os.truncate(member.log_path, 0)
    yield stage
    if not stage.is_sound:
        stage.cluster.stop()
        for member in stage.cluster.members:
            print(f"{member.log_path}:\n{member.log_tail(25)}")  # noqa: T201 - shown with the failure


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(one, id=str(one), marks=[] if str(one) in SHORT_FORM else pytest.mark.explore)
        for one in all_cases()
    ],
)
def test_damage(case: Case, stage: Stage, seed: int, record_property: Callable[[str, object], None]) -> None:
    rng, cluster = Random(f"{seed} {case}"), stage.cluster
    record_property("damage", (case.fault, case.target if case.fault in PAGE_FAULTS else "file"))
    reads = stage.renew_history(rng, 4 if case.fault == "stale" else 2)
    leader = cluster.leader()
    followers = [member for member in cluster.voters if member is not leader]
    victim = {"leader": leader, "follower": rng.choice(followers), "learner": cluster.members[-1]}[case.role]
    healthy = [member for member in cluster.voters if member is not victim]
    victim_id = cluster.id_of(victim)
    expected = read_all(cluster, healthy[0], reads)
    cluster.restarts.clear()
    cluster.repair_log(victim).unlink(missing_ok=True)

    with alarm_if(case.target == "alarm", cluster, healthy), cluster.database(victim).open("rb") as old_file:

        def is_replaced() -> bool:
            return not os.path.samestat(os.fstat(old_file.fileno()), cluster.database(victim).stat())

        changed_rows = damage(case, stage, victim, rng)
        # Either the scrubber meets the damage first, or a read, or an entry.
        first = rng.choice(("scrubber", "read", "entry"))
        print(f"{victim.name}: first comes the {first}")  # noqa: T201
        if first == "entry" and case.target != "alarm":
            rewrite_values(cluster, healthy)
        if first != "scrubber":
            cluster.wait(lambda: cluster.is_serving(victim))
            check_reads(victim, reads, expected, rng, is_exact=case.target not in UNCHECKED_BY_READS)
        passes = 1 if case.state == "stopped" else 2
        cluster.wait_for_passes(
            victim, passes, unless=lambda: cluster.database(victim).exists() and is_replaced()
        )
        cluster.wait(lambda: not cluster.metric(victim, DAMAGED))
        is_repaired = is_replaced()
        if not is_repaired and case.fault != "zeroed":
            xfail_if_misnumbered(cluster, victim, record_property)

    cluster.put(b"after the damage", healthy)
    cluster.check_whole()
    if not is_repaired:
        check_harmless(cluster.image(victim), changed_rows)
    assert cluster.id_of(victim) == victim_id
    check_reads(victim, reads, expected, rng, is_exact=True)
    assert set(cluster.restarts) <= {victim.name}, "a healthy member has died"
    for member in cluster.members:
        assert member is victim or not cluster.repair_log(member).exists(), f"a false alarm on {member.name}"
    cluster.repair_log(victim).unlink(missing_ok=True)
    record_property(
        "outcome", "harmless" if not is_repaired else "restarted" if cluster.restarts else "repaired"
    )
    stage.is_sound = True


@contextlib.contextmanager
def alarm_if(is_wanted: bool, cluster: SupervisedCluster, healthy: list[ClusterMember]) -> Iterator[None]:
    """Give the table of alarms a row. It names no real member, because that member would clear it."""
    if is_wanted:
        cluster.call(pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
        cluster.settle()
    yield
    if is_wanted:
        cluster.call(pb.AlarmRequest(action="DEACTIVATE", memberID=1, alarm="NOSPACE"), healthy)


def damage(case: Case, stage: Stage, victim: ClusterMember, rng: Random) -> dict[tuple[str, bytes], object]:
    """Damage a member's file. Return the rows that have changed; a missing one has the value None."""
    cluster = stage.cluster
    path = cluster.database(victim)
    if case.state == "stopped":
        rng.choice((cluster.kill, cluster.stop_member))(victim)
    with cluster.paused(victim):
        before = cluster.image(victim)
        description = inflict(case.fault, case.target, path, [*stage.images[victim.name], before], rng)
        data = path.read_bytes() if path.exists() else b""
    print(f"{victim.name}: {description}")  # noqa: T201
    if case.state == "stopped":
        cluster.launch(victim)
    try:
        after = Image(data).tables
    except Unsound:
        return {}
    return {
        (name, key): after.get(name, {}).get(key)
        for name, rows in before.tables.items()
        for key in {*rows, *after.get(name, ())}
        if name not in (MAIN, FREE_LIST) and rows.get(key) != after.get(name, {}).get(key)
    }


def rewrite_values(cluster: SupervisedCluster, healthy: list[ClusterMember]) -> None:
    """Write entries that make each member read the newest record and the index entry of most keys."""
    for keys in (STEADY, CHURNED[10:]):
        cluster.write([pb.PutRequest(key=key, ignore_value=True, ignore_lease=True) for key in keys], healthy)


def read_all(cluster: SupervisedCluster, member: ClusterMember, reads: Reads) -> dict[str, list[object]]:
    """Return the results of all reads of a healthy member. A backup has the same rows as a snapshot."""
    results = {}

    def has_read() -> bool:
        with Client(member.endpoint) as client:
            results.update({name: reads.read(name, client) for name in reads.all if name != "backup"})
        return all(results.values())

    cluster.wait(has_read)
    return results | {"backup": results["snapshot"]}


def check_reads(
    member: ClusterMember, reads: Reads, expected: dict[str, list[object]], rng: Random, *, is_exact: bool
) -> None:
    """Check that each read is refused or right. Unless `is_exact`, it may lack items or have older ones."""
    true = {item for items in expected.values() for item in items}
    with Client(member.endpoint) as client:
        for name in rng.sample(sorted(reads.all), len(reads.all)):
            items = reads.read(name, client)
            if items is None:
                continue
            changed = [item for item in items if item not in true]
            assert not changed, f"{name} has returned {changed!r:.600}"
            wanted = expected[name][: len(items)] if name == "watch" else expected[name]
            if is_exact or name in ("snapshot", "backup"):
                assert items == wanted, f"{name} lacks {[one for one in wanted if one not in items]!r:.600}"


def xfail_if_misnumbered(
    cluster: SupervisedCluster, member: ClusterMember, record_property: Callable[[str, object], None]
) -> None:
    """End a case whose damage, as the manual says, only `etcdpyutl verify` looks for."""
    try:
        cluster.image(member)
    except Misnumbered as error:
        cluster.kill(member)
        assert run_utl("verify", cluster.directory / member.name).code, "verify has found nothing"
        record_property("outcome", "verify")
        pytest.xfail(f"only etcdpyutl verify finds that {error}")


def check_harmless(image: Image, changed_rows: dict[tuple[str, bytes], object]) -> None:
    """Check that a file that was not replaced has none of the changed rows. It is sound, or has no image."""
    left = [
        (name, key)
        for (name, key), value in changed_rows.items()
        if image.tables[name].get(key) == value and not (value is None and is_archived_mark(image, key))
    ]
    assert not left, f"a pass has not found the damage to {left!r:.600}"


def is_archived_mark(image: Image, key: bytes) -> bool:
    """Return whether this is the backup's note of an archived entry, which a healthy member deletes too."""
    kind, _, index = key.partition(b"/")
    return kind == b"backup_mark" and index <= image.tables["identity"].get(b"backup_place", b"")[-8:]

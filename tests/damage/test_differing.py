"""Real members whose data differs, and those that must not be taken for such."""

import re
from typing import TYPE_CHECKING

import lmdb
import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.key_index import DEPTH_BYTES, LIVE_BYTES
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend.checksums import record_sum
from tests.damage.faults import overwrite
from tests.damage.supervised import SupervisedCluster
from tests.support.client import Client
from tests.support.scrape import fetch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release


KEY = b"the key"
OUTVOTED, DISAGREEMENTS = "etcdpy_db_outvoted", "etcdpy_db_disagreements"


@pytest.fixture
def three(tmp_path: Path) -> Iterator[SupervisedCluster]:
    """Three members that only a disagreement makes scrub, and whose logs do not begin at the start."""
    with SupervisedCluster(tmp_path, 3, "--scrub-period=0") as cluster:
        for _ in range(25):
            cluster.put(KEY)
        cluster.settle()
        yield cluster


def check_agreement(cluster: SupervisedCluster) -> None:
    cluster.check_whole()
    cluster.wait(lambda: not any(cluster.metric(member, DISAGREEMENTS) for member in cluster.members))


def hide_key(path: Path, revision: int) -> None:
    """Change the name of `KEY` in the index, where its revision follows it."""
    for found in re.finditer(re.escape(KEY + revision.to_bytes(8, "big")), path.read_bytes()):
        overwrite(path, found.start(), b"T")


def revert_entry(path: Path, revision: int) -> None:
    """Give `KEY` its previous index entry, as a lost write does. The link of `revision` has that entry."""
    content = path.read_bytes()
    current = encode_revision(revision)
    previous = content.index(current + encode_revision(revision - 1)) + len(current)
    for found in re.finditer(re.escape(KEY + current), content):
        overwrite(path, found.start() + len(KEY), content[previous : previous + LIVE_BYTES + DEPTH_BYTES])


def rewrite_last_record(path: Path) -> None:
    """Change the value of a stopped member's last record, together with its checksum."""
    with lmdb.open(str(path), subdir=False, max_dbs=100, lock=False) as environment:
        records, sums = environment.open_db(b"key"), environment.open_db(b"sums")
        with environment.begin() as transaction, transaction.cursor(records) as cursor:
            cursor.last()
            revision, data = cursor.item()
            stored_sum = transaction.get(revision, db=sums)
    wrong = data[:-1] + b"!"
    content = path.read_bytes().replace(data, wrong)
    path.write_bytes(content.replace(revision + stored_sum, revision + record_sum(wrong)))


@pytest.mark.parametrize(("damage", "kept"), [(hide_key, "db.damaged"), (revert_entry, "db.differed-*")])
def test_a_member_with_a_wrong_index_is_repaired_and_keeps_its_file(three, damage, kept) -> None:
    """A put notices a renamed row. An outdated one has a valid checksum, so only the vote finds it."""
    wrong, *others = three.members
    revision = three.status(wrong).header.revision
    damage(three.database(wrong), revision)
    three.put(KEY, others)
    three.wait(lambda: list(three.database(wrong).parent.glob(kept)))
    check_agreement(three)
    assert not three.restarts


def test_a_wrong_record_with_a_right_checksum_waits_for_a_person(
    three: SupervisedCluster, tmp_path: Path
) -> None:
    wrong, *others = three.members
    three.stop_member(wrong)
    rewrite_last_record(three.database(wrong))
    three.launch(wrong)
    three.wait(lambda: three.metric(wrong, OUTVOTED) and "not being repaired" in wrong.log_tail())
    assert [fetch(wrong.endpoint, path).status for path in ("/readyz", "/livez")] == [503, 200]
    with Client(wrong.endpoint) as client:
        assert "differs from the majority" in client.outcome(pb.RangeRequest(key=KEY, serializable=True)).text
    assert len(three.hashes(0)) == 2
    errors = [error for error in three.status(wrong).errors if "data differs" in error]
    assert [error.split()[-1] for error in errors] == ["[different-data]"] * 2
    three.put(b"another key", others)

    three.stop_member(wrong)
    three.database(wrong).rename(tmp_path / "differed.db")
    three.launch(wrong)
    check_agreement(three)

"""`etcdpyutl recover` after random failures, judged by the writes that the cluster has acknowledged.

One run of a cluster leaves many copies of directories and of the archive. Each case takes some of them, and
may damage them.
"""

import json
import random
import shutil
from collections import Counter
from pathlib import Path

import pytest

from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from tests.commands.utl.outages import Outage, describe, digest_of_files, keys_in_files, recover, stored_keys
from tests.commands.utl.salvaging import DATABASE, copy, overwrite, segment
from tests.support.tiers import sized

pytestmark = pytest.mark.release

SHORT_LOGS = ("--snapshot-count=7", "--snapshot-catchup-entries=2")
RUNS = [(0, 3), *(pytest.param(seed, 3 + seed % 2 * 2, marks=pytest.mark.explore) for seed in range(1, 13))]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("seed", "size"), RUNS)
def test_result_has_every_acknowledged_write_of_any_source(utl, candidate, record_property, seed, size):
    rng = random.Random(seed)
    flags = SHORT_LOGS[: (seed + 1) % 3]
    with Outage(utl.directory / "cluster", candidate, size, *flags) as outage:
        directories, archives, snapshots = fail_at_random(outage, rng, forces=seed % 4 == 3)
    acknowledged = outage.acknowledged.keys()
    has = {one: keys_in_files(one) for one in directories} | {one: stored_keys(one) for one in snapshots}
    has |= {one: keys_of(utl, "backup", "restore", one) for one in archives}
    codes = Counter()
    for _ in range(sized(6, 60)):
        shutil.rmtree(utl.directory / "damaged", ignore_errors=True)
        chosen = rng.sample(directories, rng.randint(1, size - 1)) + rng.sample(archives, rng.randint(0, 1))
        sources = {one: has[one] for one in chosen}
        logged = set().union(*sources.values())
        is_one_history = logged <= acknowledged and outage.with_gaps.isdisjoint(chosen) and seed % 4 != 3
        for one in [one for one in chosen if rng.random() < 0.2]:
            del sources[one]
            sources.update([damaged_copy(utl, one, rng)])
            is_one_history = False
        if rng.random() < 0.3:
            snapshot = rng.choice(snapshots)
            sources[snapshot] = has[snapshot]
            is_one_history &= has[snapshot] < logged
        before = digest_of_files(*map(path_of, sources))
        member = ("--name=new", "--initial-advertise-peer-urls=http://127.0.0.1:1")
        result = recover(utl, *rng.sample(list(sources), len(sources)), *member, "--allow-missing-log")
        assert digest_of_files(*map(path_of, sources)) == before
        codes[result.fields["code"]] += 1
        # A log's file also has the entries that were overwritten.
        has_kept = {source: keys & acknowledged for source, keys in sources.items()}
        codes[compare_descriptions(utl, has_kept, is_one_history=is_one_history)] += 1
        if result.fields["chosen"] is None:
            assert not is_one_history, result.fields
        else:
            assert result.keys >= acknowledged & set().union(*sources.values()), str(result.fields)
            assert result.fields["new_revision"] >= REVISION_MARGIN
    record_property("decisions", dict(codes))


def compare_descriptions(utl, sources, *, is_one_history):
    """Check that descriptions lead to data with the same keys as their directories, or to a question."""

    def keys_of_choice(keys_by_name):
        done = utl.run("recover", *keys_by_name, "--dry-run", "--allow-missing-log", "-w", "json")
        assert done.output, done.errors
        fields = json.loads(done.output)
        if (
            fields["code"] == "salvage"
        ):  # this question comes after the choice, and needs the directory itself
            return keys_by_name[fields["reason"].partition(" is damaged")[0]]
        return keys_by_name.get(fields["chosen"])

    described = {}
    for number, (source, keys) in enumerate(sources.items()):
        is_directory = isinstance(source, Path) and source.is_dir()
        described[describe(utl, source, f"{number}.json") if is_directory else str(source)] = keys
    if (chosen_keys := keys_of_choice(described)) is None:
        assert not is_one_history
        return "descriptions ask"
    assert chosen_keys == keys_of_choice({str(source): keys for source, keys in sources.items()})
    return "descriptions agree"


def fail_at_random(outage, rng, *, forces):
    """Return the copies of directories, those of the archive, and snapshots."""
    for _ in range(2):  # the first write may be in the base, and the second is in a segment
        outage.write()
        outage.wait_archived()
    directories, archives, snapshots = [], [], []
    steps = ["lag", "depose", *rng.choices(["lag", "depose"], k=sized(0, 3))]
    for step in rng.sample(steps, len(steps)):
        snapshots.append(outage.snapshot())
        archives.append(outage.copy_of_archive())
        if step == "depose":
            leader = outage.depose()
            directories += map(outage.copy_of, outage.members)
            outage.restart([one for one in outage.members if one is not leader])
            outage.write(rng.randint(1, 12))
        else:
            outage.restart([one for one in outage.members if not one.is_running])
            outage.write()
            for member in rng.sample(outage.members, len(outage.members) // 2):
                if rng.random() < 0.3:
                    outage.stop_member(member)
                directories.append(outage.copy_of(member))
                outage.write(rng.randint(1, 12))
    outage.wait_archived()
    archives.append(outage.copy_of_archive())
    outage.write(rng.randint(0, 2))
    outage.kill_all()
    directories += map(outage.copy_of, outage.members)
    outage.flags += ("--force-new-cluster", "--backup-url=none")
    for member in outage.members if forces else ():
        outage.start_member(member)
        outage.write(rng.randint(1, 5))
        directories.append(outage.copy_of(member))
    return directories, archives, snapshots


def damaged_copy(utl, source, rng):
    """Return a damaged copy of a directory or an archive, and the keys that can still be read from it."""
    target = copy(path_of(source), utl.directory / "damaged" / path_of(source).name)
    if isinstance(source, str):
        # A member that was paused or killed during an upload can leave an empty file.
        path = rng.choice([file for file in sorted(target.glob("*/*/[0-9]*")) if file.stat().st_size])
        overwrite(path, rng.randrange(path.stat().st_size), b"damage")
        if rng.random() < 0.3:
            path.unlink()
        return target.as_uri(), keys_of(utl, "backup", "restore", target.as_uri())
    path = rng.choice([target / DATABASE, segment(target)])
    offset = rng.randrange(len(path.read_bytes().rstrip(b"\0")))
    match rng.choice(["zero", "garble", "garble", "truncate", "delete"]):
        case "zero":
            overwrite(path, offset - offset % 4096, bytes(4096 if path.name == "db" else 512))
        case "garble":
            overwrite(path, offset, rng.randbytes(rng.choice([1, 20, 300])))
        case "truncate":
            path.write_bytes(path.read_bytes()[:offset])
        case "delete":
            path.unlink()
    return target, keys_of(utl, "salvage", target, "--allow-missing-log")


def keys_of(utl, *command):
    """Return the keys that a command gets from one source alone."""
    alone = utl.directory / "alone"
    shutil.rmtree(alone, ignore_errors=True)
    return set() if utl.run(*command, f"--data-dir={alone}").code else stored_keys(alone / DATABASE)


def path_of(source):
    return Path(str(source).removeprefix("file://"))

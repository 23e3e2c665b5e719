"""Runs real members under faults of connections and processes, and checks what their clients saw.

    python -m tests.faults.run --seed 1 --seconds 600 --members 5 --etcd 3.5,3.6,3.7

It checks that no write is applied twice, that all calls are linearizable, that watches receive each event
once and in order, that no lease ends before its promised time, and that all members end with the same data.
No member may report damage or a disagreement.
The seed repeats the schedule of faults, but not the timing of the processes.
"""

import argparse
import asyncio
import random
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.client import prefix
from etcdpy.testing.cluster import MemberFailed
from tests.faults import checkers
from tests.faults.cluster import RECOVERY_S_MAX, FaultyCluster, Node, Stuck
from tests.faults.etcd_members import leases_revoked_by_former_leaders, terms_led_by_etcd
from tests.faults.history import LEASE_PREFIX, Change, History
from tests.faults.load import Load, change_of, state_of
from tests.faults.schedule import SCENARIOS, rounds, run_round
from tests.support.false_alarms import false_alarms
from tests.support.programs import GO_RELEASES, built_kind, candidate_kind

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

# A run continues for at most this long after its time while a check has had no case.
OVERTIME_S_MAX = 120
EXAMPLES_MAX = 5


async def record(cluster: FaultyCluster, history: History, options: argparse.Namespace) -> None:
    """Run the load and the faults, and then read the final state."""
    load = Load(cluster, history, options.seed)
    async with cluster.serving(random.Random(options.seed)), load.running():
        deadline = time.monotonic() + options.seconds
        for scenario, rng in rounds(options.seed, options.scenarios):
            recovery_s = await run_round(cluster, history, scenario, rng)
            started_at, description = history.faults[-1]
            _print(f"{started_at:.1f} {description}; recovered in {recovery_s:.1f} s")
            overtime_s = time.monotonic() - deadline
            if overtime_s >= 0 and len(history.faults) >= len(options.scenarios):
                history.etcd_terms = list(terms_led_by_etcd(cluster))
                if overtime_s > OVERTIME_S_MAX or all(checkers.coverage(history).values()):
                    break
        await load.stop_calls()
        await _read_final_state(cluster, history)
    history.etcd_terms = list(terms_led_by_etcd(cluster))
    history.etcd_revocations = leases_revoked_by_former_leaders(cluster)


async def _read_final_state(cluster: FaultyCluster, history: History) -> None:
    first = cluster.nodes[0]

    async def revision_without_leases() -> int | None:
        found = await first.direct.get(prefix(LEASE_PREFIX))
        return None if found else found.header.revision

    revision = await cluster.retry("all leases to expire", revision_without_leases)

    async def read_member(node: Node) -> bool:
        await node.direct.get("ready")
        contents = await node.direct.get(prefix(""), revision=revision)
        history.contents[node.name] = [state_of(kv) for kv in contents]
        history.hashes[node.name] = (await node.direct.hash_kv(revision)).hash
        return True

    async def have_watchers_finished() -> bool | None:
        return all(events and events[-1].revision >= revision for events in history.watches.values()) or None

    for node in cluster.nodes:
        await cluster.retry(f"the keys of {node.name}", lambda node=node: read_member(node))
    log = await cluster.retry("the log", lambda: _read_log(first, revision))
    await cluster.retry(f"all watchers to receive revision {revision}", have_watchers_finished)
    # A write with an unknown outcome can still arrive.
    history.log = [one for one in log if one.revision <= revision]
    history.watches = {
        name: [one for one in events if one.revision <= revision] for name, events in history.watches.items()
    }


async def _read_log(node: Node, revision: int) -> list[Change] | None:
    log: list[Change] = []
    async with await node.direct.watch(prefix(""), start_revision=1) as watch:
        while watch.revision < revision:
            try:
                log += map(change_of, (await watch.next_batch(RECOVERY_S_MAX)).events)
            except TimeoutError:
                return None
    return log


def find_violations(history: History) -> Iterator[str]:
    """Yield the first violations of each check, and the checks that had no case."""
    for name, checker in checkers.CHECKERS.items():
        found = list(checker(history))
        yield from (f"{name} ({len(found)} in all): {text}" for text in found[:EXAMPLES_MAX])
    yield from (f"the run had no {name}" for name, count in checkers.coverage(history).items() if not count)


def summarize(cluster: FaultyCluster, history: History) -> Iterator[str]:
    """Yield the lines that say what has happened."""
    yield "members: " + ", ".join(f"{one.name} {cluster.kind_of(one).name}" for one in cluster.members)
    yield from _table("faults", cluster.counts)
    yield from _table("operations", Counter(f"{one.kind}: {one.outcome}" for one in history.operations))
    totals = {"revisions": len({one.revision for one in history.log}), "hashes": len(history.hashes)}
    yield from _table(
        "checked", checkers.coverage(history) | totals | {"lease promises": len(history.promises)}
    )
    for text in checkers.early_ends_caused_by_etcd(history):
        yield f"caused by etcd: {text}"


def _print(text: str) -> None:
    print(text, flush=True)  # noqa: T201 - a program


def _table(title: str, counts: Mapping[str, int]) -> list[str]:
    return [f"{title}:", *(f"{count:9}  {name}" for name, count in sorted(counts.items()))]


def parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults.run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("--seed", type=int, default=1, help="seed of the faults and the load (1)")
    add("--seconds", type=float, default=60, help="least duration; each scenario runs at least once (60)")
    add("--members", type=int, choices=(3, 5), default=3, help="number of members (3)")
    add("--etcd", type=_split, default=[], help="releases of etcd, one member each: " + ",".join(GO_RELEASES))
    add("--program", default="etcdpy", help="path of the etcdpy program (that of this environment)")
    add("--scenarios", type=_split, default=list(SCENARIOS), help="only these:\n" + "\n".join(SCENARIOS))
    add("--directory", type=Path, help="where to create the run's directory, which is kept after a failure")
    add("--keep", action="store_true", help="keep that directory also if the run passes")
    options = parser.parse_args(arguments)
    for given, known in ((options.etcd, GO_RELEASES), (options.scenarios, SCENARIOS)):
        if unknown := [one for one in given if one not in known]:
            parser.error(f"{unknown[0]!r} is not one of {', '.join(known)}")
    if len(options.etcd) >= options.members:
        parser.error(f"--etcd leaves none of the {options.members} members to etcdpy")
    if options.program != "etcdpy" and shutil.which(options.program) is None:
        parser.error(f"--program: {options.program} is not an executable file")
    if options.directory is not None and not options.directory.is_dir():
        parser.error(f"--directory: {options.directory} is not a directory")
    return options


def _split(text: str) -> list[str]:
    return text.split(",")


def main(arguments: Sequence[str]) -> int:
    """Run once and print the result. Return 1 after a violation."""
    options = parse_options(arguments)
    kinds = [candidate_kind(options.program)] * (options.members - len(options.etcd))
    kinds += map(built_kind, options.etcd)
    directory = Path(tempfile.mkdtemp(prefix="etcdpy-faults-", dir=options.directory))
    cluster, history = FaultyCluster(directory, kinds), History()
    try:
        asyncio.run(record(cluster, history, options))
        alarms = false_alarms(member.log_path for member in cluster.members)
        failures = [*find_violations(history), *alarms[:EXAMPLES_MAX]]
    except (Stuck, MemberFailed) as error:
        failures = [str(error)]
    lines = [*summarize(cluster, history), *(f"FAILED: {text}" for text in failures)]
    if failures or options.keep:
        history.save(directory / "history.txt")
        lines.append(f"logs, data and history.txt: {directory}")
    else:
        shutil.rmtree(directory)
    lines.append(f"repeat with: python -m tests.faults.run {shlex.join(arguments)}" if failures else "passed")
    _print("\n".join(lines))
    return 1 if failures else 0


if __name__ == "__main__":
    # SIGTERM must also stop the members.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    sys.exit(main(sys.argv[1:]))

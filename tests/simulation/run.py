"""Command line of the simulator: `python -m tests.simulation.run --seed 7 --members 3 --turns 10000`.

`--seeds N` runs N seeds starting with `--seed`, in `-j` processes. It stops at the first failure and prints
the command that replays it.
"""

import argparse
import gc
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from multiprocessing import get_context
from typing import TYPE_CHECKING

from tests.simulation.simulator import Failed, Simulator

if TYPE_CHECKING:
    from collections.abc import Iterable

SIZES = (3, 5)
# Events that must occur in a run of at least this many seeds. With fewer seeds, some may be missing by
# chance.
SEEDS_MIN = 100
EVENTS = frozenset(
    {
        "auth change",
        "backup: restore",
        "bytes after a reset",
        "compaction",
        "crash during a large entry",
        "crash during a repair",
        "damage: changed record",
        "damage: follower",
        "damage: index entry",
        "damage: leader",
        "damage: learner",
        "damage: link",
        "damage: missing file",
        "damage: missing record",
        "damage: two members",
        "damage: unreadable file",
        "defragmentation",
        "divergence: a member returns far behind",
        "divergence: another member needs a repair",
        "divergence: changed entry",
        "divergence: decided by a person",
        "divergence: hidden key",
        "divergence: lost account",
        "divergence: lost lease",
        "divergence: one member down",
        "divergence: outvoted",
        "divergence: reported",
        "divergence: skipped change",
        "divergence: stale page",
        "divergence: two members down",
        "divergence: undecided",
        "frozen member",
        "half-open connection",
        "hash",
        "kept a database that differed",
        "large delete_range",
        "large lease_revoke",
        "large txn",
        "learner added",
        "learner promoted",
        "lease checkpoint",
        "lease expired",
        "login",
        "member removed",
        "permission denied",
        "read during a large entry",
        "repair",
        "replica: partition",
        "replica: read",
        "replica: renewal",
        "replica: watch event",
        "replica: watch through its promotion",
        "replica: write",
        "reset in a write",
        "self-maintenance: clear_alarm",
        "self-maintenance: compact",
        "self-maintenance: defragment",
        "snapshot",
        "starved member",
        "write with permission",
    }
)
DIVERGENCE_EVENTS = {one for one in EVENTS if one.startswith("divergence: ")} | {
    "kept a database that differed"
}


@dataclass(frozen=True)
class Outcome:
    """Result of one seed. `failure` is empty if it has passed."""

    seed: int
    members: int
    turns: int
    failure: str = ""
    commits: int = 0
    terms: int = 0
    calls: int = 0
    crashes: int = 0
    cpu_s: float = 0.0
    events: Counter[str] = field(default_factory=Counter)


def size_of(seed: int) -> int:
    """Return the size of the cluster for a seed: three and five members in turn."""
    return SIZES[seed % len(SIZES)]


def run_seed(
    seed: int,
    members: int,
    turns: int,
    has_backup: bool = False,
    has_damage: bool = False,
    has_divergence: bool = False,
) -> Outcome:
    """Run the simulator with one seed."""
    started = time.process_time()
    simulator = Simulator(
        seed, members, has_backup=has_backup, has_damage=has_damage, has_divergence=has_divergence
    )
    try:
        simulator.run(turns)
    except Failed as failed:
        flags = " --backup" * has_backup + " --damage" * has_damage + " --divergence" * has_divergence
        return Outcome(seed, members, failed.turn, describe(failed, turns) + flags)
    return Outcome(
        seed,
        members,
        simulator.turn,
        commits=len(simulator.raft_checker.committed) - 1,
        terms=len(simulator.raft_checker.leader_by_term),
        calls=len(simulator.history.calls),
        crashes=simulator.faults.crashes,
        cpu_s=time.process_time() - started,
        events=simulator.world.events,
    )


def events_of(outcomes: Iterable[Outcome]) -> Counter[str]:
    """Return how often each event has occurred in all runs."""
    return sum((outcome.events for outcome in outcomes), Counter())


def required_events(*, has_backup: bool, has_damage: bool, has_divergence: bool) -> frozenset[str]:
    """Return the events of `EVENTS` that the flags do not rule out.

    A seed with a divergence has no damage, and has a backup only if both are requested.
    """
    if has_divergence:
        ruled_out = ("damage: ",) if has_backup else ("damage: ", "backup: ")
        return frozenset(one for one in EVENTS if not one.startswith(ruled_out))
    return EVENTS - DIVERGENCE_EVENTS if has_backup or has_damage else EVENTS


def describe(failed: Failed, turns: int) -> str:
    """Return the last events of a failed run, its error, and the command that replays it."""
    lines = [
        *failed.trace,
        f"turn {failed.turn}: {failed}",
        "replay: python -m tests.simulation.run "
        f"--seed {failed.seed} --members {failed.members} --turns {turns}",
    ]
    return "\n".join(lines)


def _job(job: tuple[int, int, int, bool, bool, bool]) -> Outcome:
    return run_seed(*job)


def main(arguments: list[str] | None = None) -> int:
    """Run the command. Return exit status 1 if a seed has failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.run", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the seed, or the first of many")
    parser.add_argument("--seeds", type=int, default=1, help="number of seeds")
    parser.add_argument("--members", type=int, default=0, help="size of the cluster (default: 3 and 5)")
    parser.add_argument("--turns", type=int, default=10_000)
    parser.add_argument("-j", dest="processes", type=int, default=1, help="number of processes")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first failure")
    parser.add_argument("--backup", action="store_true", help="run the archiver with each seed")
    parser.add_argument("--damage", action="store_true", help="damage databases with each seed")
    parser.add_argument("--divergence", action="store_true", help="make one member go wrong with each seed")
    options = parser.parse_args(arguments)
    seeds = range(options.seed, options.seed + options.seeds)
    faults = options.backup, options.damage, options.divergence
    jobs = [(seed, options.members or size_of(seed), options.turns, *faults) for seed in seeds]
    started = time.perf_counter()
    outcomes: list[Outcome] = []
    failures = 0
    with get_context("fork").Pool(options.processes) if options.processes > 1 else _Nothing() as pool:
        for outcome in map(_job, jobs) if pool is None else pool.imap_unordered(_job, jobs):
            outcomes.append(outcome)
            if outcome.failure:
                failures += 1
                write_line(outcome.failure)
                if not options.keep_going:
                    break
            if len(outcomes) % 100 == 0:
                write_line(summary(outcomes, time.perf_counter() - started))
    write_line(summary(outcomes, time.perf_counter() - started))
    events = events_of(outcomes)
    write_line(", ".join(f"{name}: {count:,}" for name, count in sorted(events.items())))
    required = required_events(
        has_backup=options.backup, has_damage=options.damage, has_divergence=options.divergence
    )
    missing = sorted(required - set(events))
    if missing and not failures and len(outcomes) >= SEEDS_MIN:
        write_line(f"these events never occurred, so the run is not conclusive: {', '.join(missing)}")
        return 1
    return 1 if failures else 0


def write_line(text: str) -> None:
    """Write a line and flush it."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


class _Nothing:
    """Context manager without a pool of processes."""

    def __enter__(self) -> None:
        return None

    def __exit__(self, *_failure: object) -> None:
        pass


def summary(outcomes: list[Outcome], seconds: float) -> str:
    """Return the totals of all runs in one line."""
    turns = sum(outcome.turns for outcome in outcomes)
    failed = sum(bool(outcome.failure) for outcome in outcomes)
    cpu_s = sum(outcome.cpu_s for outcome in outcomes) or seconds
    return (
        f"{len(outcomes)} seeds, {failed} failed, {turns:,} turns in {seconds:.1f} s "
        f"({turns / cpu_s:,.0f} in a second of CPU): "
        f"{sum(one.commits for one in outcomes):,} entries committed in "
        f"{sum(one.terms for one in outcomes):,} terms, {sum(one.crashes for one in outcomes):,} crashes, "
        f"{sum(one.calls for one in outcomes):,} calls"
    )


if __name__ == "__main__":
    gc.freeze()  # with the default settings, the garbage collector takes a fifth of the time
    gc.set_threshold(50_000)
    sys.exit(main())

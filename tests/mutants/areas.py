"""The code that is mutated, and the tests that have to notice it."""

from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]


class Area(NamedTuple):
    modules: list[str]
    """Patterns below `etcdpy`."""
    tests: list[str]
    """Paths below `tests`."""
    has_servers: bool = False
    """Whether the tests wait for real servers, so that one may fail by chance."""
    mutates_arguments: bool = False
    """Whether the arguments for `DECISIONS` are mutated, instead of statements and operators."""

    def paths(self) -> list[Path]:
        return [path for pattern in self.modules for path in sorted((ROOT / "etcdpy").glob(pattern))]


def each(template: str, names: str) -> list[str]:
    return [template.format(name) for name in names.split()]


REPAIR, AGREEMENT = "file_decisions source_decisions hand_over", "copy_decision votes"
RECIPES = "election lock* queue_* semaphore transaction unique_entry waiting_line work_queue"
RECIPE_TESTS = "client_recipes client_ownership queue_retries semaphore waiting_line work_queue"
RECOVER_TESTS = (
    "recover recover_decision recover_sources recover_archive in_place descriptions described_facts"
)
REPAIR_TASKS = "damage_guard failed_transfers obstacles repair repair_log scrubber stalls stand_in"
# The modules that define the pure decisions, and the records of facts that those read.
DECISIONS = [
    *each("server/repair/{}.py", REPAIR),
    *each("server/agreement/{}.py", AGREEMENT),
    *each("operations/recover/{}.py", "decision facts"),
    "server/interfaces/comparison_messages.py",
    "operations/backup/decision.py",
]
AREAS = {
    "raft": Area(["raft/*.py"], ["raft"]),
    "wal": Area(["storage/wal/*.py"], ["storage/wal"]),
    "mvcc": Area(["state/mvcc/*.py", "state/mvcc/watch/*.py"], ["state/mvcc", "state/mvcc_watch"]),
    "lease": Area(["state/lease/*.py"], ["state/lease"]),
    "auth": Area(["state/auth/*.py"], ["state/auth"]),
    "membership": Area(["state/cluster/*.py"], ["membership"]),
    "repair": Area(each("server/repair/{}.py", REPAIR), each("server/repair/test_{}.py", REPAIR)),
    "agreement": Area(
        each("server/agreement/{}.py", AGREEMENT), each("server/agreement/test_{}.py", AGREEMENT)
    ),
    "backup": Area(
        each("operations/backup/{}.py", "decision log_map"),
        each("operations/backup/test_{}.py", "decision overlaps random_archives"),
    ),
    "loop": Area(
        ["server/loop/*.py"],
        [*each("server/{}", "loop core requests snapshots"), "server/repair/test_repair_cluster.py"],
    ),
    "disk": Area(["server/disk/*.py"], ["server/disk", "server/loop"]),
    "repair-tasks": Area(
        each("server/repair/{}.py", REPAIR_TASKS), ["server/repair", "server/loop/test_stalled_flush.py"]
    ),
    "recover": Area(
        ["operations/recover/*.py"],
        each("commands/utl/test_utl_{}.py", RECOVER_TESTS),
        has_servers=True,
    ),
    "arguments": Area(
        [
            "server/repair/*.py",
            *each("server/agreement/{}.py", "copies copy_decision standing"),
            "operations/recover/*.py",
            *each("operations/backup/{}.py", "catalog log retention"),
        ],
        [
            *each("server/repair/test_{}.py", f"{REPAIR} received_databases repair_cluster"),
            "server/loop/test_stalled_flush.py",
            *each("server/agreement/test_{}.py", "agreement copies copy_decision ties"),
            *each("commands/utl/test_utl_{}.py", "recover_decision recover_sources in_place described_facts"),
            *each("operations/backup/test_{}.py", "catalog overlaps"),
        ],
        mutates_arguments=True,
    ),
    "recipes": Area(
        each("client/recipes/{}.py", RECIPES),
        each("client/test_{}.py", RECIPE_TESTS),
        has_servers=True,
    ),
}
DEFAULT_AREAS = [name for name, area in AREAS.items() if not area.has_servers]

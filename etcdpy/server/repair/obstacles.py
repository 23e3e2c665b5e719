"""The reasons why a database is not being repaired, as a code for programs and a text for the operator."""

from dataclasses import dataclass
from typing import Final

from etcdpy.foundation.advice import MOVE_DATABASE, RECOVER_ALL, REPLACE
from etcdpy.server.agreement import DECIDE, MANUAL


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why there is no repair, and what the operator can do. A released code never changes."""

    code: str
    text: str


NOT_COMPARED: Final = Obstacle("not-compared", "its data has not been compared since its start")
NO_MAJORITY: Final = Obstacle(
    "no-majority",
    "it has no database, and no member of the majority that outvoted it is healthy: start them. "
    f"If they are running, decide which of them is right, {MANUAL}",
)
UNDECIDED: Final = Obstacle("undecided", f"no majority decides whose data is right: {DECIDE}")
BEING_CHECKED: Final = Obstacle("being-checked", "it is being checked")
UNEXPLAINED: Final = Obstacle(
    "unexplained",
    "its data differs from that of other members, and no damage of its own explains that: "
    f"decide which data is right, {MANUAL}",
)
SOURCES_DIFFER: Final = Obstacle(
    "sources-differ", f"the data of the other members differs: decide which data is right, {MANUAL}"
)
MAINTENANCE_OFF: Final = Obstacle(
    "maintenance-off", f"--auto-maintenance is off: restart with it, or {REPLACE}"
)
UNSUPPORTED: Final = Obstacle("unsupported", f"members of etcd cannot send their database: {REPLACE}")
NOT_SENT: Final = Obstacle(
    "not-sent", "the healthy members cannot send their database: check their logs and this member's peer URL"
)


def no_healthy_member(*, is_halted: bool) -> Obstacle:
    remove = "" if is_halted else ", or delete or overwrite the damaged keys and compact"
    return Obstacle(
        "no-healthy-member",
        f"no healthy member is reachable: start one{remove}. "
        f"If no other member has intact data, {RECOVER_ALL}",
    )


def too_many_repairs(count: int, path: str) -> Obstacle:
    return Obstacle(
        "too-many-repairs",
        f"it was repaired {count} times within a day: check the disk and the memory, then delete {path}",
    )


def no_space(error: str) -> Obstacle:
    return Obstacle(
        "no-space",
        f"a second copy of the database does not fit ({error}): free some space, or {MOVE_DATABASE}",
    )


def not_stored(error: str) -> Obstacle:
    return Obstacle(
        "not-stored", f"the received databases cannot be used ({error}): check this member's disk"
    )

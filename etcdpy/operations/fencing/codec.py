"""Converts the classes of `sides` to JSON values and back.

A time is encoded as its distance from `origin`. In a request, each member passes its current time, so only
ages travel. A file uses 0. Unknown fields are ignored, so that a later release can add some.
"""

from __future__ import annotations

import json
import math
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from etcdpy.operations.fencing.sides import Activity, History, LogTail, Record, Side, Write

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

Fields = dict[str, Any]


@contextmanager
def as_value_error() -> Iterator[None]:
    """Raise ValueError for JSON of any wrong shape. Call the `decode_` functions in this block."""
    try:
        yield
    except (KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise ValueError(f"malformed fields: {error!r}") from error


def dump_side(side: Side, now: float) -> bytes:
    """Return the body of a request or a response."""
    fields = {
        "history": encode_history(side.history),
        "member_id": side.member_id,
        "name": side.name,
        "peer_urls": side.peer_urls,
        "has_leader": side.has_leader,
        "has_served": side.has_served,
        "is_empty": side.is_empty,
        "activity": encode_activity(side.activity, now),
        "record": None if side.record is None else encode_record(side.record, now),
        "witnessed": encode_witnessed(side.witnessed, now),
        "left_out": side.left_out,
    }
    return json.dumps(fields).encode()


def load_side(body: bytes, now: float) -> Side:
    """Return the report in a body. Raises ValueError."""
    with as_value_error():
        fields = json.loads(body)
        return Side(
            history=decode_history(fields["history"]),
            member_id=int(fields["member_id"]),
            name=str(fields["name"]),
            peer_urls=tuple(map(str, fields["peer_urls"])),
            has_leader=bool(fields["has_leader"]),
            has_served=bool(fields["has_served"]),
            is_empty=bool(fields["is_empty"]),
            activity=decode_activity(fields["activity"], now),
            record=None if fields["record"] is None else decode_record(fields["record"], now),
            witnessed=decode_witnessed(fields["witnessed"], now),
            left_out=int(fields["left_out"]),
        )


def encode_history(history: History) -> list[int]:
    return [history.cluster_id, history.history_id]


def decode_history(ids: list[int]) -> History:
    return History(*map(int, ids))


def encode_activity(activity: Activity, origin: float) -> Fields:
    write = activity.write
    return {
        "write": None if write is None else [write.term, write.index, write.request_id, write.time - origin],
        "checked_index": activity.checked_index,
        "went_back_at": None if activity.went_back_at is None else activity.went_back_at - origin,
    }


def decode_activity(fields: Fields, origin: float) -> Activity:
    write = None
    if fields["write"] is not None:
        term, index, request_id, time = fields["write"]
        write = Write(int(term), int(index), int(request_id), decode_time(time, origin))
    went_back_at = None if fields["went_back_at"] is None else decode_time(fields["went_back_at"], origin)
    return Activity(write, int(fields["checked_index"]), went_back_at)


def encode_record(record: Record, origin: float) -> Fields:
    return {
        "time": record.time - origin,
        "revision": record.revision,
        "member_ids": sorted(record.member_ids),
        "peer_urls": record.peer_urls,
        "log_ends": [[encode_history(history), index] for history, index in record.log_ends.items()],
        "request_ids": sorted(record.request_ids),
        "outdated_ids": sorted(record.outdated_ids),
        "archived": dict(record.archived),
    }


def decode_record(fields: Fields, origin: float) -> Record:
    return Record(
        time=decode_time(fields["time"], origin),
        revision=int(fields["revision"]),
        member_ids=frozenset(map(int, fields["member_ids"])),
        peer_urls=tuple(map(str, fields["peer_urls"])),
        log_ends={decode_history(ids): int(index) for ids, index in fields["log_ends"]},
        request_ids=frozenset(map(int, fields["request_ids"])),
        outdated_ids=frozenset(map(int, fields["outdated_ids"])),
        archived={timeline: int(revision) for timeline, revision in fields["archived"].items()},
    )


def encode_witnessed(witnessed: Mapping[History, Activity], origin: float) -> list[Any]:
    return [[encode_history(history), encode_activity(known, origin)] for history, known in witnessed.items()]


def decode_witnessed(pairs: list[Any], origin: float) -> dict[History, Activity]:
    return {decode_history(ids): decode_activity(fields, origin) for ids, fields in pairs}


def encode_tail(tail: LogTail) -> Fields:
    return {
        "history": encode_history(tail.history),
        "member_id": tail.member_id,
        "first_index": tail.first_index,
        "writes": list(tail.writes.items()),
    }


def decode_tail(fields: Fields) -> LogTail:
    return LogTail(
        history=decode_history(fields["history"]),
        member_id=int(fields["member_id"]),
        first_index=int(fields["first_index"]),
        writes={int(index): int(request_id) for index, request_id in fields["writes"]},
    )


def decode_time(distance: float, origin: float) -> float:
    if not math.isfinite(distance):
        raise ValueError(f"{distance} is no time")
    return origin + distance

"""Converts the classes of `records` to JSON values and back. Unknown fields are ignored."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import fields
from typing import Any

from etcdpy.operations.fencing.records import History, LogTail, MemberReport, Record, SnapshotMark

Fields = dict[str, Any]


@contextmanager
def as_value_error() -> Iterator[None]:
    """Raise ValueError for JSON of any wrong shape. Call the `decode_` functions in this block."""
    try:
        yield
    except (KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise ValueError(f"malformed fields: {error!r}") from error


def encode(value: object) -> Any:
    """Return a `LogTail`, a `Record` or a `MemberReport` as a JSON value."""
    if isinstance(value, LogTail | Record | MemberReport):
        return {field.name: encode(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, tuple | frozenset):
        return list(map(encode, value if isinstance(value, tuple) else sorted(value)))
    return list(map(list, value.items())) if isinstance(value, dict) else value


def dump_report(report: MemberReport) -> bytes:
    return json.dumps(encode(report)).encode()


def load_report(body: bytes) -> MemberReport:
    """Return the report in a request or a response. Raises ValueError."""
    with as_value_error():
        values = json.loads(body)
        return MemberReport(
            history=_decode_history(values["history"]),
            member_id=int(values["member_id"]),
            name=str(values["name"]),
            peer_urls=tuple(map(str, values["peer_urls"])),
            revision=int(values["revision"]),
            has_leader=bool(values["has_leader"]),
            is_restored=bool(values["is_restored"]),
            record=None if values["record"] is None else decode_record(values["record"]),
            unread=None if values["unread"] is None else int(values["unread"]),
            outlived=frozenset(map(int, values.get("outlived", ()))),  # 0.10.0 lacks these two
            is_fenced=bool(values.get("is_fenced")),
            is_learner=bool(values.get("is_learner")),  # 0.11.0 lacks these three
            last_index=int(values.get("last_index", 0)),
            tail=decode_tail(values["tail"]) if values.get("tail") else None,
        )


def decode_record(values: Fields) -> Record:
    if "log_ends" in values:
        # 0.8.0 could leave writes out in silence. Without history ids and URLs, its record only reports.
        histories = frozenset(History(int(ids[0])) for ids, _ in values["log_ends"])
        return Record(
            int(values["revision"]), histories, member_ids=frozenset(map(int, values["member_ids"]))
        )
    named = values.get("reported", values)  # where 0.11.0 has the ids of a record that only reports
    return Record(
        revision=int(values["revision"]),
        histories=frozenset(map(_decode_history, named["histories"])),
        logs=tuple(map(decode_tail, values["logs"])),
        peer_urls=tuple(map(str, values["peer_urls"])),
        archived={str(timeline): int(revision) for timeline, revision in values["archived"]},
        member_ids=frozenset(map(int, named["member_ids"])),
        only_reports=bool(values.get("only_reports")),
        is_rewind=bool(values.get("is_rewind")),
        snapshots=tuple(
            SnapshotMark(frozenset(map(int, ids)), int(index), int(revision))
            for ids, index, revision in values.get("snapshots", ())
        ),
    )


def decode_tail(values: Fields) -> LogTail:
    return LogTail(
        history=_decode_history(values["history"]),
        first_index=int(values["first_index"]),
        writes={int(index): int(request_id) for index, request_id in values["writes"]},
        committed=int(values.get("committed", 0)),  # 0.8.0's mark lacks these
        terms={int(term): int(index) for term, index in values.get("terms", ())},
        members=frozenset(map(int, values.get("members", ()))),
        is_kept=bool(values.get("is_kept")),
        revision=int(values.get("revision", 0)),
    )


def _decode_history(ids: list[int]) -> History:
    return History(*map(int, ids))

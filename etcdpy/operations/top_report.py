"""Sums what the members have counted for `etcdpyctl top` and the console, as JSON with rates per second."""

from __future__ import annotations

from base64 import b64encode
from collections import defaultdict
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from etcdpy.foundation.escaping import printable
from etcdpy.proto.load import EVENT_LOAD, REQUEST_LOAD, SUMS, WATCHER_LOAD
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from etcdpy.client.rpcs import UnaryRpc
    from etcdpy.proto.top_pb2 import TopRow

# The lists of a response, and the fields that name a row in each.
TABLES: Final = {
    "users": ("user",),
    "addresses": ("address",),
    "methods": ("method",),
    "prefixes": ("prefix",),
    "connections": ("user", "address", "method", "prefix"),
}
CANNOT_COUNT: Final = "it runs etcd, or etcdpy before 0.10"


@dataclass(frozen=True, slots=True)
class MemberCount:
    """The response of a member, or the reason why it has not counted."""

    id: int
    name: str
    result: TopResponse | str


@cache
def count_rpc() -> UnaryRpc[TopRequest, TopResponse]:
    """Return the RPC. It is not in `rpcs`, whose RPCs the gRPC proxy forwards regardless of its namespace."""
    from etcdpy.client.rpcs import UnaryRpc  # takes 0.2 s, which a member should not spend at its start

    return UnaryRpc("/etcdpy.Top/Count", TopRequest, TopResponse)


def report_json(members: Sequence[MemberCount], rows_max: int) -> dict[str, Any]:
    """Return the heaviest rows of each table. Each text in it is one line without control characters."""
    responses = [member.result for member in members if not isinstance(member.result, str)]
    total = _rates((response.total, response.seconds) for response in responses)
    report: dict[str, Any] = {
        "members": [_member_json(member, total) for member in members],
        "total": _rates_json(total, total),
    }
    for table, fields in TABLES.items():
        parts: defaultdict[tuple[Any, ...], list[tuple[TopRow, float]]] = defaultdict(list)
        for response in responses:
            for row in getattr(response, table):
                parts[tuple(getattr(row, field) for field in fields)].append((row, response.seconds))
        rates = {names: _rates(rows) for names, rows in parts.items()}
        report[table] = [
            {**_names_json(dict(zip(fields, names, strict=True))), **_rates_json(rates[names], total)}
            for names in sorted(rates, key=lambda names: (-_load(rates[names]), names))[:rows_max]
        ]
    return report


def _rates(rows: Iterable[tuple[TopRow, float]]) -> dict[str, float]:
    """Sum rows, each of which covers the given seconds. Watchers are no rate."""
    rates = dict.fromkeys(SUMS, 0.0)
    for row, seconds in rows:
        for name in SUMS:
            rates[name] += getattr(row, name) / (1 if name == "watchers" else max(seconds, 0.001))
    return rates


def _load(rates: Mapping[str, float]) -> float:
    load = rates["requests"] * REQUEST_LOAD + rates["events"] * EVENT_LOAD + rates["watchers"] * WATCHER_LOAD
    return load + rates["received_bytes"] + rates["sent_bytes"]


def _rates_json(rates: Mapping[str, float], total: Mapping[str, float]) -> dict[str, object]:
    return {
        "share": round(_load(rates) / (_load(total) or 1), 4),
        **{f"{name}_per_second": round(rates[name], 2) for name in SUMS if name != "watchers"},
        "watchers": round(rates["watchers"]),
    }


def _names_json(names: Mapping[str, Any]) -> dict[str, str]:
    texts = {field: key_label(name.encode()) for field, name in names.items() if isinstance(name, str)}
    if "method" in texts:
        texts["method"] = texts["method"].rpartition(".")[2]  # `KV/Range`, without the package
    if "prefix" in names:
        texts |= {"prefix": key_label(names["prefix"]), "prefix_base64": b64encode(names["prefix"]).decode()}
    return texts


def _member_json(member: MemberCount, total: Mapping[str, float]) -> dict[str, object]:
    names = {"member_id": f"{member.id:x}", "name": printable(member.name) or f"{member.id:x}"}
    result = member.result
    if isinstance(result, str):
        return {**names, "not_counted": printable(result)}
    rates = _rates([(result.total, result.seconds)])
    return {**names, "seconds": round(result.seconds, 3), **_rates_json(rates, total)}

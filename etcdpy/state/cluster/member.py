"""A cluster member and its JSON form.

The JSON is used in the backend, in the response to `GET /members`, and in the context of configuration
changes. It matches Go's encoder byte for byte: fixed key order, no empty values, and `<`, `>` and `&`
escaped.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcdpy.state.cluster.ids import ID_MAX

_GO_ESCAPES = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)


class MalformedMember(ValueError):
    """The JSON is not a valid member or member list."""


@dataclass(frozen=True, slots=True)
class MemberRecord:
    """A cluster member. Its name and client URLs are empty until it starts and publishes them."""

    id: int
    peer_urls: tuple[str, ...] = ()
    name: str = ""
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False

    @property
    def is_started(self) -> bool:
        return self.name != ""


@dataclass(frozen=True, slots=True)
class ChangeContext:
    """The content of `ConfChange.context`: a member, and whether the change promotes a learner."""

    member: MemberRecord
    is_promote: bool = False


def go_json(value: object) -> bytes:
    """Encode a value like Go's JSON encoder: without spaces, in UTF-8, with HTML characters escaped."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return text.translate(_GO_ESCAPES).encode("utf-8", "replace")


def member_fields(member: MemberRecord) -> dict[str, object]:
    """Return the JSON fields in Go's order. As in Go, missing peer URLs (in a promotion) become null."""
    fields: dict[str, object] = {
        "id": member.id,
        "peerURLs": list(member.peer_urls) if member.peer_urls else None,
    }
    if member.is_learner:
        fields["isLearner"] = True
    if member.name:
        fields["name"] = member.name
    if member.client_urls:
        fields["clientURLs"] = list(member.client_urls)
    return fields


def encode_member(member: MemberRecord) -> bytes:
    return go_json(member_fields(member))


def decode_member(data: bytes) -> MemberRecord:
    return member_from_fields(load_object(data))


def encode_members(members: Iterable[MemberRecord]) -> bytes:
    """Encode the JSON array that `GET /members` returns, sorted by id and without the final newline."""
    return go_json([member_fields(member) for member in sorted(members, key=lambda member: member.id)])


def decode_members(data: bytes) -> list[MemberRecord]:
    """Decode the JSON array that `GET /members` returns. Raises MalformedMember if it is invalid or empty."""
    array = load_json(data)
    if not isinstance(array, list) or not array:
        raise MalformedMember("not an array of members")
    return [member_from_fields(fields) for fields in array]


def encode_context(context: ChangeContext) -> bytes:
    fields = member_fields(context.member)
    if context.is_promote:
        fields["isPromote"] = True
    return go_json(fields)


def decode_context(data: bytes) -> ChangeContext:
    fields = without_nulls(load_object(data))
    is_promote = fields.get("isPromote", False)
    if not isinstance(is_promote, bool):
        raise MalformedMember(f"isPromote is {is_promote!r}")
    return ChangeContext(member_from_fields(fields), is_promote)


def load_json(data: bytes) -> object:
    try:
        parsed: object = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise MalformedMember(f"not JSON: {error}") from error
    return parsed


def load_object(data: bytes) -> Mapping[str, object]:
    fields = load_json(data)
    if not isinstance(fields, dict):
        raise MalformedMember(f"a JSON {type(fields).__name__} instead of an object")
    return fields


def without_nulls(fields: Mapping[str, object]) -> dict[str, object]:
    """Remove keys whose value is null, which Go treats like missing keys."""
    return {key: value for key, value in fields.items() if value is not None}


def member_from_fields(fields: object) -> MemberRecord:
    if not isinstance(fields, dict):
        raise MalformedMember(f"a JSON {type(fields).__name__} instead of a member")
    fields = without_nulls(fields)
    id_ = fields.get("id", 0)
    is_learner = fields.get("isLearner", False)
    name = fields.get("name", "")
    if not isinstance(id_, int) or isinstance(id_, bool) or not 0 <= id_ <= ID_MAX:
        raise MalformedMember(f"id is {id_!r}")
    if not isinstance(is_learner, bool):
        raise MalformedMember(f"isLearner is {is_learner!r}")
    if not isinstance(name, str):
        raise MalformedMember(f"name is {name!r}")
    return MemberRecord(
        id_, string_list(fields, "peerURLs"), name, string_list(fields, "clientURLs"), is_learner
    )


def string_list(fields: Mapping[str, object], key: str) -> tuple[str, ...]:
    value = fields.get(key)
    if value is None:
        return ()
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise MalformedMember(f"{key} is {value!r}")
    return tuple(value)

"""A description of a member's data, which stands in for that data as a source on another machine.

It is a part of the JSON that `recover --dry-run` prints. It has the end of the log as fingerprints, the terms
of the earlier entries, and no keys or values. So it can show that another source has all its writes, or that
it is the newest. Nothing can be built from it.
"""

import hashlib
import json
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any, Final, NoReturn

from etcdpy.foundation.paths import is_file
from etcdpy.operations.backup.archiver.notes import Place
from etcdpy.operations.fencing import codec
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.old_members import OldMembers
from etcdpy.operations.recover.replaced import OldData
from etcdpy.operations.recover.source import MemberSource
from etcdpy.operations.recover.way_back import Holdings
lazy from etcdpy.operations.recover.directory import DirectorySource
lazy from etcdpy.operations.recover.requests import Build

# 0.8.0 has written format 1, which differs only in the record of a recovery.
FORMAT: Final = 2
_SETS: Final = ("members", "continued_by")


def is_description(name: str) -> bool:
    """Return whether a source is a JSON file. Peeking would consume a pipe, so that counts as a snapshot."""
    if not is_file(Path(name)):
        return False
    with Path(name).open("rb") as file:
        return file.read(64).removeprefix(b"\xef\xbb\xbf").lstrip().startswith(b"{")


def describe_data(
    data: OldData | None, source: DirectorySource | None, copies: Mapping[str, OldData], *, in_use: bool
) -> dict[str, Any]:
    """Return the description of a member.

    Args:
        data: None if it has none.
        source: the same data, unless it is unreadable.
        copies: its earlier copies, by name.
        in_use: False if the data is the copy that was last set aside.
    """
    content = {
        "format": FORMAT,
        "data": None if data is None else _encode_data(data, has_entries=True),
        "in_use": in_use,
        "name": data.member.name if data is not None and data.member is not None else "",
        "place": None if source is None else source.place,
        "is_fenced": source is not None and source.is_fenced,
        "is_restored": source is None or source.is_restored,
        "terms": [] if source is None else source.read_terms(),
        "copies": {name: _encode_data(copy, has_entries=False) for name, copy in copies.items()},
    }
    return content | {"checksum": _checksum(content)}


class DescriptionSource(MemberSource):
    """A file with a description. Raises CommandError.

    Attributes:
        member_name: empty if it is unknown.
        data, copies: see `describe_data`.
    """

    def __init__(self, name: str) -> None:
        content = _read(name)
        self.member_name = str(content["name"])
        self.in_use = bool(content["in_use"])
        self.place = None if content["place"] is None else Place(*content["place"])
        self.is_fenced = bool(content["is_fenced"])
        self.is_restored = bool(content["is_restored"])
        self._terms: list[tuple[int, int]] = [(index, term) for index, term in content["terms"]]
        self.copies = {
            copy: _decode_data(data, f"{copy} of {name}") for copy, data in content["copies"].items()
        }
        self.data = None if content["data"] is None else _decode_data(content["data"], name, self.in_use)
        data = self.data or OldData(Facts(name, SourceKind.DIRECTORY, 1, is_unused=True), OldMembers())
        self._old_members = data.members
        self.record = data.record
        self.has_written = data.has_written
        # A description has only the end of the log, so it may share no request with an archive. The timeline
        # to which the member has uploaded then shows that both are related. That does not count if its log is
        # missing or incomplete, which leaves `_terms` empty.
        archived_in = self.place.timeline_id if self.place is not None and self._terms else ""
        self.facts = replace(data.facts, is_described=True, archived_in=archived_in)

    @property
    def holdings(self) -> Holdings:
        with_log = {name: copy for name, copy in self.copies.items() if copy.facts.cluster_id}
        return Holdings(self.data if self.in_use else None, with_log)

    def is_about(self, facts: Facts) -> bool:
        """Return whether a directory has the data of the same member, perhaps at another time."""
        own = self.facts
        return bool(own.member_id) and (own.cluster_id, own.member_id) == (facts.cluster_id, facts.member_id)

    def check_matches(self, facts: Facts, directory: Path) -> None:
        """Raise CommandError if the member's log has changed since it was described."""
        own = self.facts
        index = own.last_index
        # A raft snapshot has only the term of its entry.
        contents = {side.entries[index].content for side in (own, facts) if index in side.entries} - {""}
        if (facts.last_index, facts.last_term) != (index, own.last_term) or len(contents) > 1:
            raise CommandError(
                f"{own.name} is stale: it ends at index {index} in term {own.last_term}, but {directory} at "
                f"index {facts.last_index} in term {facts.last_term}. Stop all members, and describe each "
                "of them again. Nothing was changed"
            )

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        """Return the terms of the entries before the described ones."""
        if not self._terms:
            return {}
        starts = [index for index, _ in self._terms]
        end = self.facts.last_index + 1
        indexes = (
            index for part in windows for index in range(max(part.start, starts[0]), min(part.stop, end))
        )
        return {
            index: Fingerprint(self._terms[bisect_right(starts, index) - 1][1])
            for index in indexes
            if index not in self.facts.entries
        }

    def read_members(self, scratch_dir: Path | None) -> OldMembers:
        return self._old_members

    def load(self, scratch_dir: Path, request: Build) -> NoReturn:
        self.open_base(scratch_dir)

    def open_base(self, scratch_dir: Path) -> NoReturn:
        name = self.facts.name
        if self.data is None:
            raise CommandError(f"{name} describes a member without data, so nothing was built")
        member = self.member_name or f"{self.facts.member_id:x}"
        raise CommandError(
            f"{name} only describes the data of {member}, so nothing was built. Run this command on that "
            "member, with its --data-dir and --in-place. If this is that member, its data has changed: "
            "describe it again"
        )


def _read(name: str) -> dict[str, Any]:
    advice = "Write it again with `etcdpyutl recover --data-dir=DIR --dry-run -w json`. Nothing was changed"
    try:
        with codec.as_value_error():
            content: dict[str, Any] = json.loads(Path(name).read_bytes())["description"]
            checksum = content.pop("checksum")
            if content["format"] > FORMAT:
                raise CommandError(f"{name} is the description of a newer release. {advice}")
    except ValueError as error:
        raise CommandError(f"{name} is cut short, or is no description of one directory. {advice}") from error
    if checksum != _checksum(content):
        raise CommandError(f"{name} is a damaged description. {advice}")
    return content


def _checksum(content: Mapping[str, Any]) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _encode_data(data: OldData, *, has_entries: bool) -> dict[str, Any]:
    facts = data.facts
    windows = facts.windows if has_entries else [range(facts.last_index, facts.last_index + 1)]
    entries = [
        [index, *entry] for index, entry in facts.entries.items() if any(index in part for part in windows)
    ]
    encoded = asdict(replace(facts, entries={})) | {name: sorted(getattr(facts, name)) for name in _SETS}
    return {
        "facts": encoded | {"entries": entries},
        "member_ids": sorted(data.members.ids),
        "peer_urls": list(data.members.peer_urls.items()),
        "client_urls": list(data.members.client_urls.items()),
        "learners": sorted(data.members.learners),
        "record": None if data.record is None else codec.encode(data.record),
        "has_written": data.has_written,
    }


def _decode_data(content: Mapping[str, Any], name: str, in_use: bool = False) -> OldData:
    known = {field.name for field in fields(Facts)}  # another release may have more fields, or fewer
    values: dict[str, Any] = {field: value for field, value in content["facts"].items() if field in known}
    values.setdefault("has_login", True)  # 0.11.0 omits it, and False could drop the authentication
    values |= {field: frozenset(values[field]) for field in _SETS}
    entries = {index: Fingerprint(*entry) for index, *entry in values["entries"]}
    facts = replace(Facts(**values), name=name, kind=SourceKind.DIRECTORY, entries=entries)
    members = OldMembers(
        set(content["member_ids"]),
        {member_id: tuple(urls) for member_id, urls in content["peer_urls"]},
        learners=set(content.get("learners", ())),  # 0.11.0 omits these two
        client_urls={member_id: tuple(urls) for member_id, urls in content.get("client_urls", ())},
    )
    record = None if content["record"] is None else codec.decode_record(content["record"])
    return OldData(facts, members, None, record, content["has_written"], in_use)

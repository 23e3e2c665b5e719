"""The report with which members that have `--join` agree to found a cluster: GET /etcdpy/founding.

etcd and earlier releases answer this path with 404. They then count as members with a history.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from enum import StrEnum

from etcdpy.cluster.member import load_object, string_list

FOUNDING_PATH = "/etcdpy/founding"


class Stage(StrEnum):
    """How far a member has come."""

    EMPTY = "empty"
    """It has no data and waits."""
    FOUNDED = "founded"
    """Its log contains only the initial members. It has not voted, and has stored nothing from a leader."""
    HISTORY = "history"
    """It has, or may have, anything else."""


@dataclass(frozen=True, slots=True)
class FoundingReport:
    """What a member reports about itself.

    Attributes:
        cluster_id, member_id: for an empty member those that it would found with, 0 if it founds nothing.
        client_urls: those that it advertises and those that it listens on.
        process: a random text, by which an empty member recognises its own response.
        was_called: whether a member of an earlier cluster has called this empty member.
    """

    stage: Stage
    cluster_id: int = 0
    member_id: int = 0
    client_urls: tuple[str, ...] = ()
    process: str = ""
    was_called: bool = False

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_response(cls, status: int, body: bytes) -> FoundingReport:
        """Return the report in a response. Any other response counts as that of a member with a history."""
        try:
            fields = load_object(body if status == 200 else b"")
            return cls(
                Stage(str(fields["stage"])),
                int(str(fields["cluster_id"])),
                int(str(fields["member_id"])),
                string_list(fields, "client_urls"),
                str(fields["process"]),
                fields.get("was_called") is True,
            )
        except (KeyError, ValueError):
            return cls(Stage.HISTORY)

"""The report (GET /etcdpy/founding) that members started with `--join` exchange to bootstrap a cluster.

etcd answers this path with 404, and is then assumed to have existing data.
"""

import json
from dataclasses import asdict, dataclass
from enum import StrEnum

from etcdpy.state.cluster.member import load_object, string_list

FOUNDING_PATH = "/etcdpy/founding"


class Stage(StrEnum):
    """How far a member has progressed in bootstrapping a cluster."""

    EMPTY = "empty"
    """The member has no data and is waiting to bootstrap or join a cluster."""
    FOUNDED = "founded"
    """The member's log has only the initial membership. It has not voted or stored a leader's entries."""
    USED = "history"
    """The member has, or may have, data beyond the initial membership. Peers expect this value."""


@dataclass(frozen=True, slots=True)
class FoundingReport:
    """A member's bootstrap status, as reported to its peers.

    Attributes:
        cluster_id, member_id: for an empty member, the ids it would bootstrap with, or 0 if it will not.
        client_urls: the client URLs that the member advertises and listens on.
        process: a random string that lets an empty member recognise its own response.
        was_called: whether a member of an earlier cluster has contacted this empty member.
        learners_max: the `--max-learners` of a member that has data; None if it is not reported.
    """

    stage: Stage
    cluster_id: int = 0
    member_id: int = 0
    client_urls: tuple[str, ...] = ()
    process: str = ""
    was_called: bool = False
    learners_max: int | None = None

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_response(cls, status: int, body: bytes) -> FoundingReport:
        """Parse a report from a response. Treat any invalid response as `Stage.USED`."""
        try:
            fields = load_object(body if status == 200 else b"")
            return cls(
                Stage(str(fields["stage"])),
                int(str(fields["cluster_id"])),
                int(str(fields["member_id"])),
                string_list(fields, "client_urls"),
                str(fields["process"]),
                fields.get("was_called") is True,
                limit if isinstance(limit := fields.get("learners_max"), int) else None,
            )
        except KeyError, ValueError:
            return cls(Stage.USED)

"""`RequestKind`: how one kind of request is applied, checked and counted.

The name of a kind is its field in InternalRaftRequest, which also decides the message type and the field
number (`server.apply.requests`). Metrics use the same name. `Applier` has the table of all rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.auth import AuthInfo
    from etcdpy.server.proposals import Response


class RequestKind:
    """A kind of request.

    Attributes:
        apply: changes the state and returns the response, or prepares a `SteppedWrite` and returns None.
        check: raises AuthError if the user may not make this request. None: every user may, or the
            client port has already checked it.
        writes: whether the alarm CORRUPT stops it.
        needs_space: whether the alarm NOSPACE stops it, and whether it counts towards the quota.
        applied: number of requests in the current batch of entries, including the failed ones.
        failed: number of failed requests in the current batch.
    """

    __slots__ = ("applied", "apply", "check", "failed", "name", "needs_space", "writes")

    def __init__(
        self,
        name: str,
        apply: Callable[[Any], Response | None],
        check: Callable[[AuthInfo, Any], None] | None = None,
        *,
        writes: bool = False,
        needs_space: bool = False,
    ) -> None:
        self.name = name
        self.apply = apply
        self.check = check
        self.writes = writes
        self.needs_space = needs_space
        self.applied = 0
        self.failed = 0

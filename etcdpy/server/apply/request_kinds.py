"""`RequestKind`: how one kind of request is applied, checked and counted.

A kind is named after its field in InternalRaftRequest, which also determines the message type and the field
number (`server.apply.requests`). Metrics use the same name. `Applier` holds the table of all kinds.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.interfaces.proposals import Response
    from etcdpy.state.auth import AuthInfo


class RequestKind:
    """A kind of request.

    Attributes:
        apply: changes the state and returns the response, if the kind has one, or prepares a `SteppedWrite`.
        check: raises AuthError if the user may not make this request. None if every user may, or if the
            client port has already checked it.
        writes: whether the CORRUPT alarm blocks the request.
        needs_space: whether the NOSPACE alarm blocks the request and it counts toward the quota.
        applied: number of requests in the current batch of entries, including the failed ones.
        failed: number of failed requests in the current batch.
    """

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

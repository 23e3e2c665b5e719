"""Proposes a write only after this member has read what the write will need.

A member that cannot read a record while it applies an entry has to halt, until a peer has repaired it. A
member without peers would halt for good. So it reads those records first, and damage then fails only the
request. A member that has already found damage does the same.

    stage       it waits for                      only if
    fetch       a thread to load the pages        the database is larger than memory
    check       the steps that read the records   it reads values, ranges or many keys, or damage is known
    proposal    Raft                              (always)
"""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.permissions import may_write
from etcdpy.api.rpc.services.base import run_read
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.server.apply.lookups import lookups_of

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.services.base import Service
    from etcdpy.proto.wire.kv_requests import Operation
    from etcdpy.server.interfaces.proposals import Done


class CheckedWrite:
    """The stages of one Put, DeleteRange or Txn, in their order.

    Args:
        kind, data, done: as in `Service.propose_canonical`.
        operation: the decoded form of `data`.
    """

    def __init__(
        self,
        service: Service,
        member: MemberView,
        call: Call,
        kind: str,
        operation: Operation,
        data: bytes,
        done: Done | None,
    ) -> None:
        self._service = service
        self._member = member
        self._call = call
        self._kind = kind
        self._operation = operation
        self._data = data
        self._done = done
        self._is_checked = False
        self._waiting_cost = 0
        self._is_proposed = False

    def start(self) -> None:
        """Begin the first stage."""
        # A write without permission is refused only when it is applied. Until then, it must not keep the disk
        # busy.
        if self._member.state.backend.is_cold and self._is_permitted() and self._starts_fetch():
            return
        self._check()

    def _starts_fetch(self) -> bool:
        client = self._call.client
        cost = client.start_write(len(self._data))  # the request stays in memory while it waits
        on_fetched = partial(self._on_fetched, cost)
        if fetch_first(self._member, self._call, lookups_of(self._operation), on_fetched):
            return True
        client.end_write(cost)
        return False

    def _on_fetched(self, cost: int) -> None:
        self._call.client.end_write(cost)
        run_read(self._call, self._resume)

    def _resume(self) -> None:
        # During the fetch, a flush may have stalled, or a peer may have joined. So decide again.
        if self._service.refuses_write(self._call):
            return
        if self._member.guard.checks_writes:
            self._check()
        else:
            self._propose()

    def _check(self) -> None:
        self._member.guard.check_request(self._operation, self._is_permitted, self._on_checked)
        if not self._is_checked:
            self._waiting_cost = self._call.client.start_write(len(self._data))

    def _on_checked(self, error: Exception | None) -> None:
        self._is_checked = True
        if self._waiting_cost:
            self._call.client.end_write(self._waiting_cost)
        run_read(self._call, self._propose, error)

    def _propose(self) -> None:
        assert not self._is_proposed, f"a {self._kind} would be applied twice"
        self._is_proposed = True
        self._service.propose_canonical(self._call, self._kind, self._data, self._done)

    def _is_permitted(self) -> bool:
        return may_write(self._member, self._call, self._operation)

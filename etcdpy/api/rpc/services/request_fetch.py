"""Lets an RPC wait for its pages in another thread, if the file is larger than memory."""

from collections.abc import Callable, Iterator
from functools import partial

from etcdpy.server.interfaces.errors import Stopped
from etcdpy.state.mvcc.key_lookups import FIRST_ROWS_MAX, KeyLookups
from etcdpy.storage.backend import BackendClosed, Reader
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.fetching import Queue
from etcdpy.storage.backend.lookups import FETCHED_BYTES_MAX
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView


def fetch_first(member: MemberView, call: Call, lookups: KeyLookups, then: Callable[[], None]) -> bool:
    """Fetch the pages of an RPC's first step. Return whether `then` follows, which must start that step over.

    A linearizable read is confirmed before this. Reading later only makes its result newer. The call may be
    closed when `then` is called.
    """
    # A fetch may read more than the RPC, and LMDB can crash on a damaged page.
    if not member.state.damage.is_healthy:
        return False
    done = partial(_continue, member, call, then)
    return member.state.backend.fetch(Queue.REQUESTS, partial(_look_up, call, lookups), done)


def _look_up(call: Call, lookups: KeyLookups, view: Reader) -> Iterator[None]:
    if not call.closed:  # a backlog would otherwise keep the disk busy for clients that have given up
        yield from lookups.fetch(StepBudget(FIRST_ROWS_MAX, FETCHED_BYTES_MAX, may_wait=True), view)


def _continue(member: MemberView, call: Call, then: Callable[[], None]) -> None:
    if isinstance(member.state.backend.failure, BackendClosed) and not call.closed:
        call.fail_with(Stopped())
    then()

"""Reads ranges in scheduler steps, as the client port does, so that the simulator can count rows per step."""

from typing import TYPE_CHECKING

from etcdpy.state.mvcc import Compacted
from etcdpy.storage.backend import BackendCorrupt

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto.rpc_pb2 import RangeRequest
    from tests.simulation.machine import Process


def try_read(process: Process, read: Callable[[], object]) -> bool:
    """Call `read` unless the member refuses clients. Return False if it does, or if the read finds damage."""
    if process.api.guard.refusal:
        return False
    try:
        read()
    except BackendCorrupt as error:
        process.api.guard.explain(error)
        return False
    return True


def read_in_steps(process: Process, request: RangeRequest, done: Callable[[list[bytes], int], None]) -> None:
    """Read a range and call `done` with its key-value pairs and their count.

    `done` is not called if the process dies, a snapshot replaces the store, the revision is compacted
    during the read, or `try_read` fails.
    """
    if process.api.guard.refusal:
        return
    member = process.member
    store = member.state.store
    reader = store.open_range(request)
    kvs: list[bytes] = []
    has_failed = False

    def read() -> None:
        nonlocal has_failed
        try:
            has_failed = not try_read(process, lambda: kvs.extend(reader.read()))
        except Compacted:
            has_failed = True

    def step() -> None:
        if member.state.store is not store:
            return
        member.run(read)
        if has_failed or reader.at_end:
            reader.close()
            if not has_failed:
                done(kvs, reader.count)
        elif process.alive:
            member.scheduler.add(step)

    member.scheduler.add(step)

"""Reads ranges in scheduler steps, as the client port does, so that the simulator can count rows per step."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.state.mvcc import Compacted

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto.rpc_pb2 import RangeRequest
    from etcdpy.testing.simulation.machine import Process


def read_in_steps(process: Process, request: RangeRequest, done: Callable[[list[bytes], int], None]) -> None:
    """Read a range and call `done` with its key-value pairs and their count.

    `done` is not called if the process dies, a snapshot replaces the store, or the revision is compacted
    during the read.
    """
    member = process.member
    store = member.state.store
    reader = store.open_range(request)
    kvs: list[bytes] = []
    is_compacted = False

    def read() -> None:
        nonlocal is_compacted
        try:
            kvs.extend(reader.read())
        except Compacted:
            is_compacted = True

    def step() -> None:
        if member.state.store is not store:
            return
        member.run(read)
        if reader.at_end:
            reader.close()
            done(kvs, reader.count)
        elif process.alive and not is_compacted:
            member.scheduler.add(step)

    member.scheduler.add(step)

"""Applies the log of one source to the intact state of another, or of the same one."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import takewhile
from typing import IO
lazy from pathlib import Path

from etcdpy.operations.backup.applying import Replayer
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.new_member import alarm_warnings, data_of
from etcdpy.operations.recover.facts import SourceKind
from etcdpy.operations.recover.source import Loaded
from etcdpy.operations.salvage.report import Result, SalvageReport, write_json
from etcdpy.storage.backend import Bucket
lazy from etcdpy.operations.recover.requests import Build
lazy from etcdpy.operations.recover.source import Source


@contextmanager
def continued(
    base: Source, log: Source, scratch_dir: Path, request: Build, shared_index: int = 0
) -> Iterator[Loaded]:
    """Yield the state at the end of `log`. The entries up to `shared_index` are taken from `base`.

    The commit index is saved late, so entries beyond it may have been acknowledged. They are applied too.
    """
    with base.open_base(scratch_dir) as state:
        backend = state.backend
        store = state.store
        with Progress("Applying the log", in_bytes=False):
            replayer = Replayer(state)
            if backend.consistent_index < shared_index:
                own_entries = base.entries_after(backend.consistent_index)
                replayer.apply(takewhile(lambda entry: entry.index <= shared_index, own_entries))
            replayer.apply(log.entries_after(backend.consistent_index))
            replayer.finish()
            assert backend.consistent_index == log.facts.last_index, f"ended at {backend.consistent_index}"
            with backend.view() as view:
                has_history = view.entries(Bucket.LINKS) > 0
            # Copying the old revisions could make the new database exceed its quota, and the new member does
            # not serve them. So compact first.
            if has_history and store.revision > store.compact_revision:
                store.compact(store.revision)
                replayer.finish()
        keys = store.range(b"\0", b"\0", count_only=True).count
        warnings = list(alarm_warnings(backend.items(Bucket.ALARM)))

        def describe(output: IO[str], revision: int) -> None:
            if not request.caller.is_json:
                output.write(f"Recovered revision {store.revision}. Keys: {keys}.\n")
                output.writelines(f"Warning: {warning}\n" for warning in warnings)
                return
            # The JSON must have the same fields as when damaged data was salvaged, so write an empty report.
            with closing(sqlite3.connect(":memory:")) as scratch:
                report = SalvageReport(scratch)
                report.warnings = warnings
                write_json(output, report, Result(request.member.layout.data_dir, keys, revision))

        with data_of(backend, base.backup_notes() or log.backup_notes()) as data:
            v2_rows = log.v2_rows() if base.facts.kind is SourceKind.SNAPSHOT else data.v2_rows
            yield Loaded(replace(data, v2_rows=v2_rows), store.revision, describe)

"""A snapshot as the source of a recovery."""

from __future__ import annotations

from collections import deque
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.utl.backup_file import open_backup
from etcdpy.commands.utl.recover.facts import Facts, Kind
from etcdpy.commands.utl.recover.source import Source, Target
from etcdpy.commands.utl.snapshot import write_member
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from etcdpy.commands.commandline.parser import Options


class SnapshotSource(Source):
    """A file that `snapshot restore` accepts. It stays open, because a pipe can be read only once."""

    def __init__(self, name: str, options: Options, scratch_dir: Path | None, stack: ExitStack) -> None:
        needs_digest = not options.is_set("skip-hash-check")
        opened = open_backup(Path(name), needs_digest=needs_digest, directory=scratch_dir)
        self._file = stack.enter_context(ExitStack())
        try:
            self._contents = self._file.enter_context(opened)
        except CommandError as error:
            raise CommandError(str(error) if name in str(error) else f"{name}: {error}") from error
        with Progress(f"Reading {name}", in_bytes=False):
            last = deque(self._contents.items(Bucket.KEY), maxlen=1)
        self._last_record = main_of(last[0][0]) if last else 0
        # A compaction can remove the newest record, if that is a deletion.
        compacted = main_of(dict(self._contents.items(Bucket.META)).get(SCHEDULED, b""))
        self.facts = Facts(
            name, Kind.SNAPSHOT, max(self._last_record, compacted, 1), is_verified=needs_digest
        )

    def close(self) -> None:
        """Free the memory map and any unpacked copy. The facts remain."""
        self._file.close()

    def build(self, target: Target) -> int:
        revision = target.new_revision(self.facts.revision_max)
        write_member(self._contents, target.staging, target.cluster, revision - self._last_record)
        target.report.write("{}" if target.is_json else f"Restored revision {self.facts.revision}.\n")
        return revision

"""The backup of `small_container`: a directory that can become unavailable, and the check of its restore."""

import subprocess
import sys
from typing import TYPE_CHECKING

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store

if TYPE_CHECKING:
    from pathlib import Path

UTL = (sys.executable, "-m", "etcdpy.commands.utl.main")


class LinkedArchive:
    """An archive behind a symbolic link. While the link points to itself, every request fails."""

    def __init__(self, directory: Path) -> None:
        self._link = directory / "archive"
        self._files = directory / "archive-files"
        self._files.mkdir()
        self.url = self._link.as_uri()
        self.set_available(True)

    def set_available(self, is_available: bool) -> None:
        staged = self._link.with_suffix(".new")
        staged.symlink_to(self._files if is_available else self._link)
        staged.replace(self._link)

    def revisions(self) -> list[tuple[int, int]]:
        """Return the first and the last revision of each range that can be restored."""
        timelines = Catalog(Archive(open_store(self.url))).timelines
        spans = (span for timeline in timelines for span in timeline.spans())
        return [(span.first.revision, span.last.revision) for span in spans]

    def verify(self) -> bool:
        """Replay every write, and return whether that leads to each base and to the end of the log."""
        command = [*UTL, "backup", "verify", self.url]
        return subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode == 0

    def restore(self, data_dir: Path, revision: int) -> None:
        command = [*UTL, "backup", "restore", self.url, f"--data-dir={data_dir}", f"--revision={revision}"]
        subprocess.run(command, capture_output=True, check=True)

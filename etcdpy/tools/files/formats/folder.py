"""Reads a folder with one key for each file.

In a mounted ConfigMap, each visible name is a link into `..data`, which is a link to a hidden folder. The
kubelet publishes a new version by replacing `..data`.
"""

import os
import stat
from collections import Counter
from pathlib import Path
from typing import Final

from etcdpy.foundation.paths import is_link
from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import quote_name
from etcdpy.foundation.yaml_events import LEVELS_MAX
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX, KeyFile, SizeLimit

# Without a limit, a few folders that each have two links to the next one would yield billions of names.
NAMES_OF_FOLDER_MAX: Final = 100
_CURRENT_VERSION: Final = "..data"


def read_folder(path: str) -> KeyFile:
    """Read all files below a folder, except those with hidden names. Raises FileError or OSError."""
    if not stat.S_ISDIR(os.stat(path).st_mode):
        raise FileError(None, "--format=dir needs a folder, and this is a file")
    root = Path(os.path.realpath(path))
    reader = _Reader(root)
    reader.read(root, b"", ())
    if not reader.file.values:
        raise FileError(None, "the folder has no files, or only hidden ones")
    reader.file.warn_about("empty folders give no key", reader.empty_folders)
    return reader.file


class _Reader:
    """Collects the files below `root`. Its methods expect folder paths whose symbolic links are resolved."""

    def __init__(self, root: Path) -> None:
        self.file = KeyFile(skips_hidden_names=True)
        self.empty_folders: list[bytes] = []
        self._root = root
        self._limit = SizeLimit("the names and the files of a folder", FILE_BYTES_MAX)
        self._visits: Counter[Path] = Counter()

    def read(self, folder: Path, start: bytes, parents: tuple[Path, ...]) -> None:
        """Add the files below a folder, with names that begin with `start`."""
        self._check_folder(folder, start, parents)
        version = os.path.realpath(folder / _CURRENT_VERSION)
        entries = sorted(os.listdir(folder))
        if not entries:
            self.empty_folders.append(start)
        for entry in entries:
            name = start + os.fsencode(entry)
            self._limit.add(len(name))
            if entry.startswith("."):
                self.file.skipped.add(name)
                continue
            path = self._resolve(folder / entry, name)
            mode = path.stat().st_mode
            if stat.S_ISDIR(mode):
                self.read(path, name + b"/", (*parents, folder))
            elif stat.S_ISREG(mode):
                with path.open("rb") as content:
                    self.file.values[name] = self._limit.read(content)
            else:  # reading a pipe could wait forever
                raise FileError(None, f"{quote_name(name)} is neither a regular file nor a folder")
        if os.path.realpath(folder / _CURRENT_VERSION) != version:
            raise FileError(None, "the volume was updated while it was being read; run the command again")

    def _check_folder(self, folder: Path, start: bytes, parents: tuple[Path, ...]) -> None:
        self._visits[folder] += 1
        if folder in parents:
            problem = "is a link to a folder that contains it"
        elif len(parents) == LEVELS_MAX:
            problem = f"is nested too deeply; the limit is {LEVELS_MAX} levels"
        elif self._visits[folder] > NAMES_OF_FOLDER_MAX:
            problem = f"is a folder to which links give more than {NAMES_OF_FOLDER_MAX} names"
        else:
            return
        raise FileError(None, f"{quote_name(start[:-1])} {problem}")

    def _resolve(self, path: Path, name: bytes) -> Path:
        try:
            target = Path(os.path.realpath(path, strict=True))
        except OSError as error:
            if not is_link(path):
                raise
            raise FileError(None, f"{quote_name(name)} is a broken link: {error.strerror}") from None
        if not target.is_relative_to(self._root):
            raise FileError(None, f"{quote_name(name)} is a link that leaves the folder; use a copy instead")
        return target

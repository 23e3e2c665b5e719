"""The file in which a value is edited."""

import codecs
import re
import shutil
import tempfile
from pathlib import Path
from typing import Final

from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.operations.invocation.errors import CommandError

_NAME_LETTERS_MAX: Final = 100


class Draft:
    """A copy of a value in a private folder, which also protects the swap and backup files of editors.

    Raises CommandError if it cannot be created.
    """

    def __init__(self, key: bytes, value: bytes) -> None:
        self._original = value
        # Editors choose the syntax by the end of the name.
        name = re.sub(rb"[^\w.-]", b"_", key.rpartition(b"/")[2][-_NAME_LETTERS_MAX:]).decode()
        folder = None
        try:
            folder = tempfile.mkdtemp(prefix="etcdpyctl-")
            self.path = Path(folder, f"edit-{name}")
            self.path.touch(0o600)
            self.path.write_bytes(value)
        except OSError as error:
            if folder is not None:
                shutil.rmtree(folder, ignore_errors=True)
            problem = f"cannot create a temporary file: {error.strerror}"
            raise CommandError(f"{problem}; set TMPDIR to a directory with space") from error

    def read(self) -> bytes:
        """Return the saved text, without what editors add by themselves. Raises OSError."""
        text = self.path.read_bytes()
        if not self._original.startswith(codecs.BOM_UTF8):
            text = text.removeprefix(codecs.BOM_UTF8)
        if text.endswith(b"\n") and not self._original.endswith(b"\n"):
            text = text[:-1] if self._original.endswith(b"\r") else text[:-1].removesuffix(b"\r")
        return text

    def keep_changes(self) -> Path | None:
        """Return where the user's changes are. If there are none, remove the draft and return None."""
        try:
            if is_present(self.path) and self.read() not in (self._original, b""):
                return self.path
            if any(other != self.path for other in list_directory(self.path.parent)):
                return self.path.parent  # a terminated editor leaves unsaved text in a recovery file
        except OSError:
            return self.path
        self.remove()
        return None

    def remove(self) -> None:
        """Delete the folder with all of its files."""
        shutil.rmtree(self.path.parent, ignore_errors=True)

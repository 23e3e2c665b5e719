"""Makes one place of a file unreadable for `os.pread`, as a bad sector does."""

from __future__ import annotations

import errno
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


def fail_with_eio(*_arguments: object) -> bytes:
    raise OSError(errno.EIO, "Input/output error")


@contextmanager
def bad_sector(path: Path, offset: int) -> Iterator[None]:
    """Fail each read of this file that includes the byte at `offset`. Memory maps are not affected."""
    pread, file = os.pread, path.stat()

    def read(descriptor: int, size: int, start: int) -> bytes:
        is_bad = start <= offset < start + size and os.path.samestat(os.fstat(descriptor), file)
        return fail_with_eio() if is_bad else pread(descriptor, size, start)

    with patch.object(os, "pread", read):
        yield

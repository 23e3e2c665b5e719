"""Makes one place of a file unreadable for `os.pread`, as a bad sector does."""

import errno
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from etcdpy.foundation.systems.files import posix_files

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

BLOCK_BYTES = 4096


def fail_with_eio(*_arguments: object) -> bytes:
    raise OSError(errno.EIO, "Input/output error")


@contextmanager
def bad_sector(path: Path, offset: int) -> Iterator[None]:
    """Make the block with `offset` unreadable. A read that begins earlier is short. Maps are not affected."""
    pread, file, block = posix_files.pread, path.stat(), offset - offset % BLOCK_BYTES

    def read(descriptor: int, size: int, start: int) -> bytes:
        if start >= block + BLOCK_BYTES or not os.path.samestat(os.fstat(descriptor), file):
            return pread(descriptor, size, start)
        return fail_with_eio() if start >= block else pread(descriptor, min(size, block - start), start)

    with patch.object(posix_files, "pread", read):
        yield

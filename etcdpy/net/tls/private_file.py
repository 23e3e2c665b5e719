"""Exposes in-memory keys and certificates as files, because Python's `ssl` loads them only from a path."""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


def has_files_in_memory() -> bool:
    """Return whether this system supports anonymous in-memory files (memfd)."""
    return hasattr(os, "memfd_create") and Path("/proc/self/fd").is_dir()


@contextlib.contextmanager
def as_file(data: bytes) -> Iterator[str]:
    """Yield the path of a private temporary file containing `data`. On Linux, the file is in memory."""
    descriptor = None
    if has_files_in_memory():
        with contextlib.suppress(OSError):  # a seccomp filter may block the system call
            descriptor = os.memfd_create("tls")
    if descriptor is not None:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{descriptor}"
    else:
        with tempfile.TemporaryDirectory(prefix="etcdpy-") as directory:
            path = Path(directory, "tls.pem")
            path.write_bytes(data)
            yield str(path)

"""Exposes in-memory keys and certificates as files, because Python's `ssl` loads them only from a path."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from etcdpy.foundation.systems import HAS_PROC, c_function

_CLOSE_ON_EXEC: Final = 1  # MFD_CLOEXEC


def has_files_in_memory() -> bool:
    """Return whether this process can create anonymous in-memory files (memfd)."""
    descriptor = _create_in_memory()
    if descriptor >= 0:
        os.close(descriptor)
    return descriptor >= 0


def _create_in_memory() -> int:
    """Return a descriptor, or -1 if the system lacks the call or a seccomp filter blocks it."""
    # A Python that was built for old C libraries, such as conda-forge's, has no `os.memfd_create`.
    create = c_function("memfd_create") if HAS_PROC and Path("/proc/self/fd").is_dir() else None
    return -1 if create is None else int(create(b"tls", _CLOSE_ON_EXEC))


@contextlib.contextmanager
def as_file(data: bytes) -> Iterator[str]:
    """Yield the path of a private temporary file containing `data`. On Linux, the file is in memory."""
    descriptor = _create_in_memory()
    if descriptor >= 0:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{descriptor}"
    else:
        with tempfile.TemporaryDirectory(prefix="etcdpy-") as directory:
            path = Path(directory, "tls.pem")
            path.write_bytes(data)
            yield str(path)

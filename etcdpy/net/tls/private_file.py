"""Exposes in-memory keys and certificates as files, because Python's `ssl` loads them only from a path."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems import HAS_PROC, c_function

if TYPE_CHECKING:
    from collections.abc import Iterator

_CLOSE_ON_EXEC: Final = 1  # MFD_CLOEXEC


def has_files_in_memory() -> bool:
    """Return whether this system supports anonymous in-memory files (memfd)."""
    return HAS_PROC and c_function("memfd_create") is not None and Path("/proc/self/fd").is_dir()


@contextlib.contextmanager
def as_file(data: bytes) -> Iterator[str]:
    """Yield the path of a private temporary file containing `data`. On Linux, the file is in memory."""
    # A Python that was built for old C libraries, such as conda-forge's, has no `os.memfd_create`.
    descriptor = c_function("memfd_create")(b"tls", _CLOSE_ON_EXEC) if has_files_in_memory() else -1
    if descriptor >= 0:  # a seccomp filter may block the system call
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{descriptor}"
    else:
        with tempfile.TemporaryDirectory(prefix="etcdpy-") as directory:
            path = Path(directory, "tls.pem")
            path.write_bytes(data)
            yield str(path)

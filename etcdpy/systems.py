"""Which parts run on this operating system. The client and `etcdpyctl` run on all; the others need Unix."""

from __future__ import annotations

import sys
from typing import Final

NEEDS_UNIX: Final = (
    "{} needs Linux or macOS; on Windows, run it in WSL or Docker. Only etcdpyctl and etcdpy.client run here."
)


def is_unix() -> bool:
    """Return whether the system has the file locks and resource limits of Unix."""
    try:
        import fcntl  # noqa: F401
        import resource  # noqa: F401
    except ImportError:
        return False
    return sys.platform != "win32"

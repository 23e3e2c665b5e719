"""The features that do not run on every system, and the sentence that refuses them."""

import sys
from typing import Final

# Whether the backup, recoveries, unix sockets and the like are available.
HAS_UNIX_FEATURES: Final[bool] = sys.platform != "win32"
# `setup.py` compiles nothing on Windows.
HAS_COMPILED_BUILD: Final[bool] = sys.platform != "win32"
CAN_LOCK_MEMORY: Final[bool] = sys.platform == "linux"


def needs_unix(feature: str) -> str:
    """Return the sentence that refuses a feature without `HAS_UNIX_FEATURES`."""
    return f"{feature} needs Linux or macOS; on Windows, use WSL or Docker for that"

"""Detects a container that has its own network, where listening on all addresses publishes nothing."""

from functools import cache
from pathlib import Path
from typing import Final

# Docker and Podman create these files in each container.
_MARKERS: Final = (".dockerenv", "run/.containerenv")


@cache
def has_container_network(root: Path = Path("/")) -> bool:
    """Return whether this process runs in a container of Docker or Podman that has its own network.

    With the host's network, a container sees an interface that has a device. Its own interfaces have none.
    """
    try:
        is_container = any((root / marker).exists() for marker in _MARKERS)
        return is_container and not any(
            (interface / "device").exists() for interface in (root / "sys/class/net").iterdir()
        )
    except OSError:
        return False

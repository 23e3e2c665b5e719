"""Builds the commands that install packages into the running environment, for use in messages.

etcdpy is not on the public package index, where its names may belong to anyone. So a command names only
our dependencies, or the directory of our source.
"""

import os
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final
lazy import json
lazy from importlib.metadata import distributions
lazy from urllib.request import url2pathname

from etcdpy.foundation.systems.shells import SHELL

# As in pyproject.toml. A checkout that is not installed has no metadata to read them from.
EXTRAS: Final = {
    "backup": ("obstore>=0.12.1", "pyrage>=1.4.0"),
    "tracing": ("opentelemetry-exporter-otlp-proto-grpc>=1.46.2", "opentelemetry-sdk>=1.46.2"),
}


def install_command(*arguments: str) -> str:
    """Return the equivalent of `pip install ARGUMENTS` for this environment, which need not be active."""
    return SHELL.command([*_installer(), *arguments])


def source_directory() -> str | None:
    """Return the directory from which etcdpy was installed, or None if there is none or it is gone."""
    for distribution in distributions(name="etcdpy-server"):
        url = json.loads(distribution.read_text("direct_url.json") or "{}").get("url", "")
        directory = url2pathname(url.removeprefix("file://"))
        if url.startswith("file://") and os.path.isfile(f"{directory}/etcdpy/embed.py"):
            return directory
    return None


def _installer() -> list[str]:
    environment = Path(sys.prefix)
    if find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    if (environment / "pipx_metadata.json").exists():
        return ["pipx", "runpip", environment.name, "install"]
    with suppress(OSError):
        if b"\nuv = " in (environment / "pyvenv.cfg").read_bytes():
            return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]

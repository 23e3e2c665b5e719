"""The output of the `version` command in `etcdpyctl` and `etcdpyutl`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from etcdpy.proto.version import ETCD_VERSION, __version__

API_VERSION: Final = ETCD_VERSION.rpartition(".")[0]


def version_text(name: str) -> str:
    """Return the versions of the program `name` and of the etcd API.

    When invoked as `etcdctl` or `etcdutl`, report etcd's version instead, because scripts check it.
    """
    called = Path(sys.argv[0]).name
    if called in ("etcdctl", "etcdutl"):
        first = f"{called} version: {ETCD_VERSION}"
    else:
        first = f"{name} version: {__version__}"
    return f"{first}\nAPI version: {API_VERSION}\n"

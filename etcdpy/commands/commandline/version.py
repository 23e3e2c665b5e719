"""The output of the `version` command in `etcdpyctl` and `etcdpyutl`."""

import os
import sys
from typing import Final

from etcdpy.proto.version import ETCD_VERSION, __version__

API_VERSION: Final = ETCD_VERSION.rpartition(".")[0]


def version_text(name: str) -> str:
    """Return the versions of the program `name` and of the etcd API.

    When invoked as `etcdctl` or `etcdutl`, report etcd's version instead, because scripts check it.
    """
    if called := etcd_program_name():
        first = f"{called} version: {ETCD_VERSION}"
    else:
        first = f"{name} version: {__version__}"
    return f"{first}\nAPI version: {API_VERSION}\n"


def etcd_program_name() -> str:
    """Return `etcdctl` or `etcdutl` if the program was invoked by that name, or else ""."""
    called = os.path.basename(sys.argv[0])
    return called if called in ("etcdctl", "etcdutl") else ""

"""Reads contexts: the files of `ETCDCTL_*` variables behind `--context` and `Client.from_context`."""

import os
import re
from pathlib import Path
from typing import Final

from etcdpy.client.etcdctl_settings import variable_name, variable_value
from etcdpy.foundation.env_file import parse_env
from etcdpy.foundation.paths import is_taken, list_directory, read_small_file
from etcdpy.foundation.text_input import FileError, decode_source

_NAME: Final = re.compile(r"\w[\w.@+-]*")
_SUFFIX: Final = ".env"
_PATH_FLAGS: Final = ("cacert", "cert", "key")
_OTHER_FLAGS: Final = (
    "endpoints discovery-srv discovery-srv-name proxy-from-env user password auth-jwt-token "
    "dial-timeout command-timeout keepalive-time keepalive-timeout max-request-bytes max-recv-bytes "
    "insecure-transport insecure-discovery insecure-skip-tls-verify "
    "debug write-out hex api watch-key watch-range-end"
)
# The flag of each variable that a context can have.
FLAG_NAMES: Final = {variable_name(flag): flag for flag in (*_PATH_FLAGS, *_OTHER_FLAGS.split())}


def find_context(name: str, subject: str) -> Path:
    """Return the file of a context. Raises OSError, or a ValueError that calls the argument `subject`."""
    configured = os.environ.get("XDG_CONFIG_HOME", "")
    folder = Path(configured if os.path.isabs(configured) else os.path.expanduser("~/.config"), "etcdpy")
    if not _NAME.fullmatch(name):
        problem = f"{subject} needs a name such as prod, which selects {folder / 'prod.env'}"
    elif is_taken(path := folder / (name + _SUFFIX)):
        return path
    else:
        problem = f"there is no context {name}, because {path} does not exist"
    known = ", ".join(sorted(file.stem for file in list_directory(folder, f"*{_SUFFIX}")))
    raise ValueError(f"{problem}. Contexts: {known or 'none'}")


def read_context(path: Path) -> dict[str, str]:
    """Return the variables of a context. Raises OSError or FileError."""
    with path.open("rb") as file:
        lines = parse_env(decode_source(read_small_file(file)), lambda _: None)
    variables = {
        variable.decode(): _check_value(variable.decode(), text.decode(), path.parent)
        for variable, text in lines.items()
        if variable.upper().startswith(b"ETCD")  # the others are for other programs
    }
    if not any(variables.get(variable_name(flag)) for flag in ("endpoints", "discovery-srv")):
        raise FileError(None, "it names no cluster; set ETCDCTL_ENDPOINTS in it")
    return variables


def _check_value(variable: str, text: str, folder: Path) -> str:
    """Return the text for the environment. Raises FileError."""
    if variable not in FLAG_NAMES:
        raise FileError(None, f"{variable} is not a setting; `etcdpyctl options` lists their flags")
    flag = FLAG_NAMES[variable]
    try:
        text = text if flag.startswith("watch-") else variable_value(flag, text)
    except ValueError as error:
        raise FileError(None, f"{variable}: {error}") from None
    # A context must mean the same in each working directory.
    return str(folder / os.path.expanduser(text)) if text and flag in _PATH_FLAGS else text

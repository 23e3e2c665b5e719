"""`--context=NAME`: a file of `ETCDCTL_*` variables that replaces the connection settings of the shell.

There is no current context, because hidden state would send a pasted command to the wrong cluster.
"""

import os
import re
from pathlib import Path
from typing import Final

from etcdpy.client.etcdctl_settings import VARIABLE_PREFIX, variable_name, variable_value
from etcdpy.commands.ctl import flags
from etcdpy.commands.ctl.files.formats.env import parse_env
from etcdpy.commands.ctl.files.source import decode_source, file_errors, read_source
from etcdpy.commands.ctl.files.tokens import FileError
from etcdpy.foundation.paths import is_taken, list_directory
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError

_NAME: Final = re.compile(r"\w[\w.@+-]*")
_SUFFIX: Final = ".env"
_PATH_FLAGS: Final = ("cacert", "cert", "key")
_FLAGS: Final = {variable_name(flag.name): flag for flag in flags.GLOBAL if flag is not flags.CONTEXT}


def load_context(name: str) -> None:
    """Put a context into the environment, so that it also holds for the child of `lock` or `watch`.

    Raises CommandError.
    """
    variables = _read_context(name)
    kept = {*map(variable_name, flags.OUTPUT_NAMES), *flags.OTHER_VARIABLES}
    for variable in list(os.environ):
        if variable.startswith(VARIABLE_PREFIX) and variable not in kept:
            del os.environ[variable]
    os.environ.update(variables)


def _read_context(name: str) -> dict[str, str]:
    path = _find_file(name)
    with file_errors(str(path)):
        lines = parse_env(decode_source(read_source(str(path))), lambda _: None).values
        variables = {
            variable.decode(): _check_value(variable.decode(), text.decode(), path.parent)
            for variable, text in lines.items()
            if variable.upper().startswith(b"ETCD")  # the others are for other programs
        }
        if not any(variables.get(variable_name(flag)) for flag in ("endpoints", "discovery-srv")):
            raise FileError(None, "it names no cluster; set ETCDCTL_ENDPOINTS in it")
    return variables


def _find_file(name: str) -> Path:
    configured = os.environ.get("XDG_CONFIG_HOME", "")
    folder = Path(configured if os.path.isabs(configured) else os.path.expanduser("~/.config"), "etcdpy")
    if not _NAME.fullmatch(name):
        problem = f"--context needs a name such as prod, which selects {folder / 'prod.env'}"
    elif is_taken(path := folder / (name + _SUFFIX)):
        return path
    else:
        problem = f"there is no context {name}, because {path} does not exist"
    known = ", ".join(sorted(file.stem for file in list_directory(folder, f"*{_SUFFIX}")))
    raise CommandError(f"{problem}. Contexts: {known or 'none'}", EXIT_BAD_ARGUMENTS)


def _check_value(variable: str, text: str, folder: Path) -> str:
    """Return the text for the environment. Raises FileError."""
    if variable in flags.OTHER_VARIABLES:
        return text
    if variable not in _FLAGS:
        raise FileError(None, f"{variable} is not a setting; `etcdpyctl options` lists their flags")
    flag = _FLAGS[variable]
    try:
        if text := variable_value(flag.name, text):
            flag.parse(text)
    except ValueError as error:
        raise FileError(None, f"{variable}: {error}") from None
    # A context must mean the same in each working directory.
    return str(folder / os.path.expanduser(text)) if text and flag.name in _PATH_FLAGS else text

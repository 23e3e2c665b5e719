"""Makes a program independent of the locale's encoding, as etcd's programs are.

Go passes arguments, variables and file names on as bytes, and its files and logs are UTF-8. Python converts
them with the locale's encoding. In ISO-8859-1 or ASCII, a key or a cluster token would therefore get other
bytes than with etcd, and a path from a configuration file could not be opened. Python's UTF-8 mode behaves
like Go, but only a new interpreter can enter it.
"""

import os
import sys
from contextlib import suppress
from typing import Final

SCRIPTS: Final = ("etcdpy", "etcdpyctl", "etcdpyutl")
# `exec` renames the process after the interpreter, but `pgrep` and `killall` search for the script's name.
# This interpreter option carries that name across the restart.
_NAME_OPTION: Final = "etcdpy_process_name"
_NAME_FILE: Final = "/proc/self/comm"


def restart_in_utf8_mode() -> None:
    """Replace this process by the same command in UTF-8 mode, unless it uses UTF-8 already.

    Call this before the program has any effect. The environment stays unchanged, for child processes.
    """
    if _NAME_OPTION in sys._xoptions:
        _set_process_name(str(sys._xoptions[_NAME_OPTION]))
    elif sys.getfilesystemencoding() != "utf-8" and _is_own_program():
        options = ["-X", "utf8", "-X", f"{_NAME_OPTION}={_process_name()}"]
        with suppress(OSError):  # ASCII input also works without the restart
            os.execv(sys.executable, [sys.executable, *options, *sys.orig_argv[1:]])


def _is_own_program() -> bool:
    """Return whether one of our programs was started. Another program that calls them must not run twice."""
    main = sys.modules["__main__"]
    if main.__spec__ is not None:
        return main.__spec__.name.startswith("etcdpy.")
    script = getattr(main, "__file__", None)
    return script is not None and os.path.basename(os.path.realpath(script)) in SCRIPTS


def _process_name() -> str:
    with suppress(OSError), open(_NAME_FILE, "rb") as file:
        return os.fsdecode(file.read().removesuffix(b"\n"))
    return ""


def _set_process_name(name: str) -> None:
    with suppress(OSError), open(_NAME_FILE, "wb") as file:
        file.write(os.fsencode(name))

"""Finds the program that a user names, and builds the command line with which `subprocess` starts it."""

import errno
import os
import re
import shutil
import sys
from collections.abc import Sequence
from typing import Final

if sys.platform == "win32":
    DEFAULT_EDITOR: Final = "notepad"
    POSIX_SHELL: Final[str | None] = None
    _BATCH_SUFFIXES: Final = (".bat", ".cmd")
    # PATHEXT also lists documents such as .js, which only a shell can open.
    _SUFFIXES: Final = (".com", ".exe", *_BATCH_SUFFIXES)

    def find_program(name: str) -> str | None:
        """Return the path of a program, whose name may lack its suffix, or None.

        The current directory comes last, so that a file in it cannot replace an installed program.
        """
        suffixes = ("",) if name.lower().endswith(_SUFFIXES) else _SUFFIXES
        directories = (
            [] if os.path.dirname(name) else [part.strip('"') for part in os.get_exec_path() if part]
        )
        for directory in (*directories, ""):
            for suffix in suffixes:
                if os.path.isfile(path := os.path.join(directory, name + suffix)):
                    return os.path.abspath(path)
        return None

    def command_line(words: Sequence[str]) -> Sequence[str] | str:
        """Return the first argument of `Popen` for these words. Raises OSError if they cannot be passed.

        Windows by itself finds only programs that end in .exe. It runs a batch file through cmd.exe, which
        would execute what follows an `&` in an argument that has no quotes.
        """
        words = [find_program(words[0]) or words[0], *words[1:]]
        if not words[0].lower().endswith(_BATCH_SUFFIXES) or not os.path.isfile(words[0]):
            return words
        if any(re.search(r'["%\r\n]', word) for word in words):
            raise OSError(errno.EINVAL, 'cmd.exe cannot pass ", % or a line break to a batch file')
        line = " ".join(word if re.fullmatch(r"[\w/\\:.+-]+", word) else f'"{word}"' for word in words)
        interpreter = os.path.join(os.environ["SYSTEMROOT"], "System32", "cmd.exe")
        return f'"{interpreter}" /d /v:off /s /c "{line}"'

else:
    DEFAULT_EDITOR: Final = "vi"
    POSIX_SHELL: Final[str | None] = "/bin/sh"

    def find_program(name: str) -> str | None:
        """Return the path of a program, or None."""
        return shutil.which(name)

    def command_line(words: Sequence[str]) -> Sequence[str] | str:
        """Return the first argument of `Popen` for these words."""
        return words

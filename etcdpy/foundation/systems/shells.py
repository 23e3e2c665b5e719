"""The syntax of commands that a user pastes into a shell, or gives us in a setting.

`SHELL` is a POSIX shell, or PowerShell on Windows. PowerShell passes an empty word or a double quote on to a
program unchanged only since version 7.3, and never the word `--%`.
"""

import re
import shlex
import sys
from collections.abc import Iterable, Mapping
from typing import Final

# PowerShell gives a meaning to more characters than a POSIX shell, such as `,` and `@`. It also splits a word
# like `-a.b`, and takes typographic quotes for plain ones.
_BARE_WORD: Final = re.compile(r"(--|\.)?[\w/\\][\w/\\:.=-]*|-[A-Za-z]", re.ASCII)
_SINGLE_QUOTE: Final = re.compile("['\u2018-\u201b]")
_NEEDS_BACKTICK: Final = '`$"\u201c\u201d\u201e'


class PosixShell:
    """The syntax of sh. Only a word with unprintable characters needs bash or zsh."""

    def quote(self, word: str) -> str:
        """Return the printable text that the shell reads as this one word."""
        if word.isprintable():
            return shlex.quote(word)
        data = word.encode("utf-8", "surrogateescape")
        letters = (
            chr(byte) if 32 <= byte < 127 and chr(byte) not in "\\'" else f"\\x{byte:02x}" for byte in data
        )
        return f"$'{''.join(letters)}'"

    def join(self, arguments: Iterable[str]) -> str:
        """Return the text of arguments that follow a program's name."""
        return " ".join(map(self.quote, arguments))

    def command(self, words: Iterable[str]) -> str:
        """Return the command that runs the first word with the others as its arguments."""
        return self.join(words)

    def with_variables(self, variables: Mapping[str, str], command: str) -> str:
        """Return a line that sets environment variables only for this command. Append nothing to it."""
        return " ".join([*(f"{name}={self.quote(text)}" for name, text in variables.items()), command])

    def export(self, name: str, text: str) -> str:
        """Return a line that sets an environment variable for all later commands."""
        return f"export {name}={self.quote(text)}"

    def for_each_word(self, listing: str, command: str) -> str:
        """Return a line that runs `command` with each word that `listing` prints as its last argument."""
        return f"{listing} | xargs -r -n1 {command}"

    def if_successful(self, first: str, second: str) -> str:
        """Return two lines that run `second` only if `first` succeeds. The second line is indented."""
        return f"{first} &&\n  {second}"

    def split(self, setting: str) -> list[str]:
        """Split the command in a setting such as EDITOR into words. Raises ValueError."""
        return shlex.split(setting)


class PowerShell(PosixShell):
    """The syntax of PowerShell."""

    def quote(self, word: str) -> str:
        return word if _BARE_WORD.fullmatch(word) else _string(word)

    def command(self, words: Iterable[str]) -> str:
        text = self.join(words)
        return f"& {text}" if text.startswith(("'", '"')) else text  # a string alone would only be printed

    def with_variables(self, variables: Mapping[str, str], command: str) -> str:
        if not variables:
            return command
        # An assignment lasts for the whole session, whose later commands would go to another cluster.
        names = ", ".join(f"$env:{name}" for name in variables)
        values = ", ".join(map(_string, variables.values()))
        return f"& {{ $old = {names}; try {{ {names} = {values}; {command} }} finally {{ {names} = $old }} }}"

    def export(self, name: str, text: str) -> str:
        return f"$env:{name} = {_string(text)}"

    def for_each_word(self, listing: str, command: str) -> str:
        return f"-split ({listing}) | Where-Object {{ $_ }} | ForEach-Object {{ {command} $_ }}"

    def if_successful(self, first: str, second: str) -> str:
        # For `&&`, the block from `with_variables` would always count as a success.
        return f"{first}; if ($LASTEXITCODE -eq 0) {{\n  {second} }}"

    def split(self, setting: str) -> list[str]:
        lexer = shlex.shlex(setting, posix=True)
        lexer.whitespace_split = True
        lexer.commenters = ""
        lexer.escape = ""  # a backslash separates the parts of a path
        return list(lexer)


def _string(text: str) -> str:
    """Return a string literal of PowerShell."""
    if text.isprintable():
        return "'" + _SINGLE_QUOTE.sub(r"\g<0>\g<0>", text) + "'"
    return '"' + "".join(map(_escape, text)) + '"'


def _escape(letter: str) -> str:
    if letter.isprintable():
        return f"`{letter}" if letter in _NEEDS_BACKTICK else letter
    # A byte that is not UTF-8 is a lone surrogate here, which only a cast can produce.
    return f"$([char]0x{ord(letter):x})" if ord(letter) <= 0xFFFF else f"`u{{{ord(letter):x}}}"


# For the commands that do not run on Windows, whose users paste them into WSL or a container.
POSIX_SHELL: Final = PosixShell()
SHELL: Final = PowerShell() if sys.platform == "win32" else POSIX_SHELL

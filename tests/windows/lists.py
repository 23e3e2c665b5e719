"""Lists of tests, such as `skipped.txt`.

A line of a list is a directory, a file, a function or a case below `tests/`, written as in pytest's ids. `*`
stands for any text. A line that begins with `!` names an exception.
"""

import re


class Listed:
    """The tests that one list names. Names are relative to `tests/`."""

    def __init__(self, text: str) -> None:
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        self.names = [line for line in lines if not line.startswith("!")]
        self.exceptions = [line[1:] for line in lines if line.startswith("!")]
        self._named, self._excepted = _pattern(self.names), _pattern(self.exceptions)

    def has(self, name: str) -> bool:
        return bool(self._named.match(name)) and not self._excepted.match(name)

    def has_all_of(self, file: str) -> bool:
        return self.has(file) and not any(line.startswith(file) for line in self.exceptions)


def _pattern(lines: list[str]) -> re.Pattern[str]:
    choices = "|".join(re.escape(line).replace(r"\*", ".*") for line in lines)
    return re.compile(rf"({choices})($|/|::|\[)")

"""Reads YAML as the parser's events, within limits, and explains syntax errors.

Every YAML file passes through here. What its values mean is left to the caller: a config file has Go's types,
whereas `etcdpyctl apply` keeps each value as it was written.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

lazy import yaml

# Maximum depth of maps, lists or folders. Their readers are recursive.
LEVELS_MAX: Final = 64
DEPTH_PROBLEM: Final = f"the maps and lists are nested too deeply; the limit is {LEVELS_MAX} levels"
SYNTAX_HINT: Final = (
    "write one `key: value` per line with a space after the colon, and align the keys of a block"
)
# Patterns that match a line with a syntax error, each with a hint. The first match wins.
_LINE_HINTS: Final = (
    (r"^\s*(//|/\*|;|```)", "remove this line, or start a comment with #"),
    (r"^ *\t", "indent with spaces instead of tabs"),
    ("[\xa0\u2000-\u200b\u202f\u3000\ufeff]", "replace the invisible character in this line by a space"),
    (r"^\s*(export +)?ETCD_\w+=", "this is an environment file; load it with the shell, systemd or Docker"),
    (r'"[^"]*\\', "put a value with backslashes in single quotes"),
    (r":\s+([*&!%@`]|\[[0-9a-fA-F:]+\]:|.*:(\s|$))", "put the value in quotes"),
)
# Matches the name quoted in a YAML error. That name may be a password, because a value that starts with `*`,
# `&` or `!` is parsed as an alias, anchor or tag.
_QUOTED_NAME: Final = re.compile(r"(?:(?<=alias)|(?<=anchor)|(?<=tag)|(?<=handle)) ['\"].*")
_KEY_OR_COMMENT: Final = re.compile(r"^\s*(#|-[^\xa0]*$|$)|:(\s|$)", re.ASCII)
# What a node counts besides its text, so that empty nodes are limited too.
_NODE_LETTERS: Final = 32


class YamlError(ValueError):
    """A text is no YAML, or exceeds a limit. `line` is 0 if it is unknown. No value is quoted."""

    def __init__(self, line: int, problem: str, hint: str) -> None:
        super().__init__(problem)
        self.line = line
        self.hint = hint


def read_events(text: str, repeated_mib_max: int) -> Iterator[Any]:
    """Yield the events of a text whose lines end with LF. Raises YamlError.

    A few lines of aliases can stand for gigabytes, so those of a document may repeat only `repeated_mib_max`.
    """
    aliases = _Aliases(repeated_mib_max) if "&" in text and "*" in text else None
    depth = 0
    line = 0
    # Go's parser is a port of libyaml. Unlike PyYAML's own parser, it accepts tabs between tokens.
    events: Iterator[Any] = yaml.parse(text, yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader)
    try:
        for event in events:
            line = event.start_mark.line + 1
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
            elif isinstance(event, yaml.CollectionEndEvent):
                depth -= 1
            if depth > LEVELS_MAX:  # the parser's time grows with the square of the depth
                raise _depth_error(line)
            if aliases:
                aliases.count(event, line)
            yield event
    except YamlError:
        raise
    except yaml.YAMLError as error:
        raise syntax_error(error, text) from None
    except ValueError, OverflowError:  # PyYAML raises these without a position
        problem = "invalid escape sequence, tag or directive in or after this line"
        raise YamlError(line, problem, "put a value with backslashes in single quotes") from None


@dataclass(slots=True)
class _Open:
    """A map or list that has not ended, with the counts of `_Aliases` at its start.

    Attributes:
        path: the length of the names above it.
        name: in a map, the length of the name whose value comes next, or None if a name comes next.
    """

    start: Any
    path: int
    nodes: int
    letters: int
    name: int | None = None


class _Aliases:
    """Measures what aliases repeat, without expanding them.

    Callers join the names of the levels, so each node also counts the names above it.
    """

    def __init__(self, mib_max: int) -> None:
        self._mib_max = mib_max
        self._open: list[_Open] = []
        # The nodes and letters of each anchor, without the names above it. None until its node ends.
        self._anchors: dict[str, tuple[int, int] | None] = {}
        self._nodes = 0
        self._letters = 0
        self._repeated = 0

    def count(self, event: Any, line: int) -> None:
        """Count the next event. Raises YamlError."""
        if isinstance(event, yaml.DocumentStartEvent):
            self._anchors.clear()
            self._repeated = 0
        elif isinstance(event, yaml.CollectionEndEvent):
            self._end(self._open.pop())
        elif isinstance(event, yaml.NodeEvent):
            path = self._open[-1].path + (self._open[-1].name or 0) if self._open else 0
            node = _Open(event, path, self._nodes, self._letters)
            if isinstance(event, yaml.AliasEvent):
                self._repeat(event.anchor or "", path, line)
            else:
                self._nodes += 1
                self._letters += path + len(getattr(event, "value", ""))
                if event.anchor:
                    self._anchors[event.anchor] = None
            if isinstance(event, yaml.CollectionStartEvent):
                self._open.append(node)
            else:
                self._end(node)

    def _repeat(self, anchor: str, path: int, line: int) -> None:
        size = self._anchors.get(anchor, (0, 0))  # the caller refuses an unknown anchor
        if size is None:
            raise _alias_error(line, "this alias is inside its own anchor, so it would repeat without end")
        nodes, letters = size
        self._nodes += nodes
        self._letters += letters + nodes * path
        self._repeated += letters + nodes * (path + _NODE_LETTERS)
        if self._repeated > self._mib_max << 20:
            raise _alias_error(line, f"the limit for what aliases repeat is {self._mib_max} MiB; use fewer")

    def _end(self, node: _Open) -> None:
        nodes = self._nodes - node.nodes
        letters = self._letters - node.letters - nodes * node.path
        # A later anchor of the same name has precedence.
        if self._anchors.get(node.start.anchor, ()) is None:
            self._anchors[node.start.anchor] = (nodes, letters)
        if self._open and isinstance(self._open[-1].start, yaml.MappingStartEvent):
            self._open[-1].name = letters if self._open[-1].name is None else None


def syntax_hint(line: str) -> str:
    """Return a hint for a line that is not a valid YAML `key: value` pair."""
    return next((hint for pattern, hint in _LINE_HINTS if re.search(pattern, line)), SYNTAX_HINT)


def syntax_error(error: Exception, text: str) -> YamlError:
    """Find the line and the remedy for an error that PyYAML has raised for a text."""
    if isinstance(error, YamlError):
        return error
    if isinstance(error, yaml.reader.ReaderError):
        line = text.partition(chr(error.character))[0].count("\n") + 1
        hint = "remove the control character, or save the file as plain text in UTF-8"
        return YamlError(line, error.reason, hint)
    problem = _QUOTED_NAME.sub("", getattr(error, "problem", None) or type(error).__name__)
    mark = getattr(error, "problem_mark", None)
    # The parser notices a missing colon or closing quote only in a later line.
    if "expected ':'" in problem or "end of stream" in problem:
        mark = getattr(error, "context_mark", None) or mark
    if mark is None:
        return YamlError(0, problem, SYNTAX_HINT)
    line = min(mark.line, text.rstrip("\n").count("\n")) + 1
    if "nesting depth" in problem:  # libyaml reads ahead, so it can reach its own limit before ours
        return _depth_error(line)
    if "end of stream" in problem:
        return YamlError(line, problem, "close the quotes")
    before, current = ["", *text.split("\n", line)][line - 1 : line + 1]
    # A line without a colon continues in the next one, where the parser then fails.
    if not _KEY_OR_COMMENT.search(before) and (
        "mapping values" in problem or syntax_hint(before) != SYNTAX_HINT
    ):
        return YamlError(line - 1, problem, syntax_hint(before))
    return YamlError(line, problem, syntax_hint(current))


def _depth_error(line: int) -> YamlError:
    problem, _, hint = DEPTH_PROBLEM.partition("; ")
    return YamlError(line, problem, hint)


def _alias_error(line: int, hint: str) -> YamlError:
    return YamlError(line, "document contains excessive aliasing", hint)

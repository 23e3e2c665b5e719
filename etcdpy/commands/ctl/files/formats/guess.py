"""Guesses the format of a file, for the hint in an error. A guess never decides how a file is read."""

from __future__ import annotations

import re
from typing import Final

_HEAD_LETTERS: Final = 1 << 16
_PREAMBLE_LINE: Final = re.compile(r"(?m)^[ \t]*(#|---|%YAML).*")
# The name, the start and the description of each format. The first match wins.
_SIGNS: Final = (
    ("etcdctl", r'\{\s*+("header"\s*:\s*\{\s*"cluster_id"|(?s:.*)"kvs"\s*:\s*\[)', "the output of etcdctl"),
    ("consul", r'\[\s*(\]|\{\s*"(key|flags|value)")', "an export of Consul"),
    ("dump", r'[{\s"]*(prefix"?\s*:.*(\n\s*+)?"?)?(base64_)?keys"?\s*:', "a dump"),
    ("tree", r'(?m)([\w."-]+ *=(?s:.*)^)?\[\[?[\w."-]+\]\]?$', "TOML"),
    ("env", r"(export\s+)?[\w./-]+[ \t]*=", "a .env file"),
    ("tree", r"\{|.*:(\s|$)", "nested YAML or JSON"),
)


def format_hint(text: str, format_name: str) -> str:
    """Return a sentence that names the flag for a text that seems to have another format, or else ""."""
    head = _PREAMBLE_LINE.sub("", text[:_HEAD_LETTERS]).lstrip()
    for name, start, description in _SIGNS:
        if re.match(start, head):
            is_read = name == format_name or (name, format_name) == ("tree", "traefik")
            return "" if is_read else f"If the file is {description}, pass --format={name}."
    return "For files that are not dumps, see --format in the help." if head and format_name == "dump" else ""

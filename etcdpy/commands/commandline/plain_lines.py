"""Formats a log line for a person at a terminal."""

from collections.abc import Mapping

from etcdpy.foundation.escaping import printable


def plain_line(level: str, message: str, fields: Mapping[str, object]) -> str:
    """Return a line such as `Warning: MESSAGE (NAME: VALUE)`, with its line end."""
    label = {"info": "", "warn": "Warning: "}.get(level, "Error: ")
    details = "; ".join(f"{name.replace('_', '-')}: {value}" for name, value in fields.items())
    return printable(label + message + (f" ({details})" if details else ""), keep="\n") + "\n"

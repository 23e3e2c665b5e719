"""Checks the prefix of a prune, and warns about prefixes and names that make unusual keys."""

from __future__ import annotations

import sys
from itertools import chain
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.changes.foreign_keys import check_prefix_end, check_pruned_prefix, ends_inside_word
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.changes.report import count_text
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.files.file_plan import FilePlan
    from etcdpy.commands.ctl.files.formats.content import KeyFile

_CHECK_PREFIX: Final = "check that no variable in the prefix is unset"


def warn_about_open_end(prefix: bytes) -> None:
    """Write a warning unless the prefix is empty or ends with a separator, such as `/` or `:`."""
    if ends_inside_word(prefix):
        label = key_label(prefix)
        warn(f"the prefix {label} does not end with /, so it also covers keys such as {label}2/name")


def warn_about_destination(file: KeyFile, prefix: bytes) -> None:
    """Write warnings if the prefix and the file's names probably do not make the intended keys."""
    if prefix != file.prefix and (not prefix or b"//" in prefix):
        warn(f"the prefix {f'{key_label(prefix)} contains //' if prefix else 'is empty'}; {_CHECK_PREFIX}")
    if prefix and file.values and (problem := _find_odd_name(file, prefix)):
        warn(problem)


def check_prune(plan: FilePlan, options: Options) -> None:
    """Raise CommandError if the plan deletes keys under a prefix that looks mistyped."""
    if deleted := next(plan.keys(KeyState.PENDING, WriteKind.DELETE), None):
        prefix = plan.target.prefix
        replaced = (plan.keys(KeyState.PENDING, action) for action in (WriteKind.DELETE, WriteKind.CHANGE))
        check_prefix_end(prefix, chain.from_iterable(replaced), options)
        check_pruned_prefix(prefix, deleted, options, shares_key=plan.shared > 0)


def warn(problem: str) -> None:
    """Write a warning to standard error."""
    sys.stderr.write(f"Warning: {problem}\n")


def _find_odd_name(file: KeyFile, prefix: bytes) -> str | None:
    def result(name: bytes, old_prefix: bytes = b"") -> str:
        return f"so {key_label(old_prefix + name)} becomes {key_label(prefix + name)}"

    first = min(file.values)
    has_slash = prefix.endswith(b"/")
    if file.prefix and ends_inside_word(file.prefix) != ends_inside_word(prefix):
        return f"only one of the two prefixes ends with a separator, {result(first, file.prefix)}"
    whole_key_starts = (prefix, file.prefix or prefix, b"/" if has_slash else prefix)
    if whole := [name for name in file.values if name.startswith(whole_key_starts)]:
        amount = count_text(len(whole), "name")
        return f"names are put after the prefix, {result(min(whole))}; this concerns {amount}"
    folder = prefix.strip(b"/") + b"/"
    if all(name.startswith(folder) for name in file.values):
        return f"all names repeat the prefix, {result(first)}"
    if not file.prefix and ends_inside_word(prefix) and first[:1].isalnum():
        return f"no / is added after the prefix, {result(first)}"
    return None

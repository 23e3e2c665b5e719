"""Refuses prefixes that look mistyped, and warns about names that make unusual keys."""

import sys
from collections.abc import Collection
from itertools import chain
from typing import Final

from etcdpy.commands.ctl.changes.foreign_keys import check_prefix_end, check_pruned_prefix, ends_inside_word
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.changes.report import count_text
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.state.usage.labels import key_label
lazy from etcdpy.commands.ctl.files.file_plan import FilePlan
lazy from etcdpy.commands.ctl.files.formats.content import KeyFile
lazy from etcdpy.operations.invocation.options import Options

_CHECK_PREFIX: Final = "check that no variable in the prefix is unset"


def warn_about_open_end(prefix: bytes) -> None:
    """Write a warning unless the prefix is empty or ends with a separator, such as `/` or `:`."""
    if ends_inside_word(prefix):
        label = key_label(prefix)
        warn(f"the prefix {label} does not end with /, so it also covers keys such as {label}2/name")


def check_new_prefix(old: bytes | None, new: bytes, names: Collection[bytes], options: Options) -> None:
    """Raise CommandError if the prefix that replaces `old` before these names looks mistyped."""
    if new == old or not names or options.is_set(ANY_PREFIX.name):
        return
    words = [name for name in names if ends_inside_word(name[:1])]
    if not new or b"//" in new:
        problem = f"the prefix {f'{key_label(new)} contains //' if new else 'is empty'}; {_CHECK_PREFIX}"
    elif ends_inside_word(new) and not words:
        return  # each name brings its own separator
    elif old and ends_inside_word(old) != ends_inside_word(new):
        result = f"{key_label(old + min(names))} becomes {key_label(new + min(names))}"
        problem = f"only one of the two prefixes ends with a separator, so {result}; end both with /"
    elif not old and ends_inside_word(new):
        result = f"{key_label(min(words))} becomes {key_label(new + min(words))}"
        problem = f"no / is added after the prefix, so {result}; end it with /"
    else:
        return
    raise CommandError(f"{problem}, or pass --{ANY_PREFIX.name}", EXIT_BAD_ARGUMENTS)


def warn_about_destination(file: KeyFile, prefix: bytes) -> None:
    """Write a warning if the prefix and the file's names probably do not make the intended keys."""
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
    def result(name: bytes) -> str:
        return f"so {key_label(name)} becomes {key_label(prefix + name)}"

    has_slash = prefix.endswith(b"/")
    whole_key_starts = (prefix, file.prefix or prefix, b"/" if has_slash else prefix)
    if whole := [name for name in file.values if name.startswith(whole_key_starts)]:
        amount = count_text(len(whole), "name")
        return f"names are put after the prefix, {result(min(whole))}; this concerns {amount}"
    folder = prefix.strip(b"/") + b"/"
    if all(name.startswith(folder) for name in file.values):
        return f"all names repeat the prefix, {result(min(file.values))}"
    return None

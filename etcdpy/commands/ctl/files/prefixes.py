"""Refuses prefixes that look mistyped, and warns about names that make unusual keys."""

import sys
from collections.abc import Collection
from typing import Final

from etcdpy.commands.ctl.changes.foreign_keys import check_prefix_end, check_pruned_prefix, ends_inside_word
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState, WriteKind
from etcdpy.tools.wording import count_text
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.files.file_plan import FilePlan
lazy from etcdpy.tools.files.formats.content import KeyFile

_CHECK_PREFIX: Final = "check that no variable in the prefix is unset"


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


def check_names(file: KeyFile, prefix: bytes, options: Options) -> None:
    """Raise CommandError if a name repeats the prefix by mistake. Warn if that may be intended."""
    if not (prefix and file.values):
        return
    has_slash = prefix.endswith(b"/")
    starts = (prefix, file.prefix or prefix, b"/" if has_slash else prefix)
    folder = prefix.strip(b"/") + b"/"
    if whole := [name for name in file.values if name.startswith(starts)]:
        result = f"{key_label(min(whole))} becomes {key_label(prefix + min(whole))}"
        problem = (
            f"names are put after the prefix, so {result}; this concerns {count_text(len(whole), 'name')}"
        )
        # A leading slash alone is no mistake: a dump has such names if the keys have two slashes in a row.
        doubles = any(name.startswith(b"/") and name.startswith(file.prefix or b"") for name in whole)
        is_slip = doubles and has_slash and file.prefix != b"/" and not file.is_nested
        if is_slip and not options.is_set(ANY_PREFIX.name):
            raise CommandError(f"{problem}. Change either, or pass --{ANY_PREFIX.name}", EXIT_BAD_ARGUMENTS)
        warn(problem)
    elif all(name.startswith(folder) for name in file.values):
        first = min(file.values)
        warn(f"all names repeat the prefix, so {key_label(first)} becomes {key_label(prefix + first)}")


def check_prune(plan: FilePlan, options: Options) -> None:
    """Raise CommandError if the plan deletes keys under a prefix that looks mistyped."""
    if deleted := next(plan.keys(KeyState.PENDING, WriteKind.DELETE), None):
        prefix = plan.target.prefix
        check_prefix_end(prefix, plan.replaced_keys(), options)
        check_pruned_prefix(prefix, deleted, options, shares_key=plan.shared > 0)


def warn(problem: str) -> None:
    """Write a warning to standard error."""
    sys.stderr.write(f"Warning: {problem}\n")

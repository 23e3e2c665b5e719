"""Refuses runs that would delete the keys of other applications.

A prefix is compared byte by byte, so `/app` also selects `/apple/price`. A shell turns `/$APP` into `/` if
the variable is unset, and `/app/$NAME` into `/app/`. With `--yes`, nobody reads the preview that shows this.
"""

import re
from collections.abc import Iterable
from typing import Final

from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import key_label
lazy from etcdpy.operations.invocation.options import Options

# A byte of a word: an ASCII letter or digit, or a part of any other character.
_WORD: Final = re.compile(rb"[0-9A-Za-z\x80-\xff]")


def ends_inside_word(prefix: bytes) -> bool:
    """Return whether a prefix ends with a letter or a digit, instead of a separator such as `/` or `:`."""
    return _WORD.match(prefix[-1:]) is not None


def find_key_of_longer_word(prefix: bytes, keys: Iterable[bytes]) -> bytes | None:
    """Return a key that is outside the folder `prefix/`, unless the prefix ends with a separator."""
    if not ends_inside_word(prefix):
        return None
    return next((key for key in keys if key != prefix and not key.startswith(prefix + b"/")), None)


def check_prefix_end(prefix: bytes, keys: Iterable[bytes], options: Options) -> None:
    """Raise CommandError if the prefix ends inside a word. Call it only for a run that deletes or copies.

    Args:
        keys: the existing keys under the prefix that the run deletes, changes or copies.
    """
    if not options.is_set(ANY_PREFIX.name) and (key := find_key_of_longer_word(prefix, keys)):
        raise CommandError(
            f"the prefix {key_label(prefix)} ends inside a word, so it also covers {key_label(key)}; "
            f"end it with a separator such as /, or pass --{ANY_PREFIX.name}"
        )


def check_pruned_prefix(prefix: bytes, key: bytes, options: Options, *, shares_key: bool) -> None:
    """Raise CommandError if the prefix of a prune looks as if a variable in it were unset.

    Args:
        key: one of the keys that would be deleted.
        shares_key: whether a key of the file exists in the cluster.
    """
    if options.is_set(ANY_PREFIX.name):
        return
    if not _WORD.search(prefix):
        cause = f"the prefix {key_label(prefix)} has only separators"
    elif not shares_key:
        cause = f"none of the file's keys exists under {key_label(prefix)}"
    else:
        return
    raise CommandError(
        f"{cause}, and --prune would delete keys such as {key_label(key)}; "
        f"check that no variable in the prefix is unset, or pass --{ANY_PREFIX.name}"
    )

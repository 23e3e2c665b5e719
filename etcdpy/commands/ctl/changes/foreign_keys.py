"""Refuses runs that would delete the keys of other applications.

A prefix is compared byte by byte, so `/app` also selects `/apple/price`. A shell turns `/$APP` into `/` if
the variable is unset, and `/app/$NAME` into `/app/`. With `--yes`, nobody reads the preview that shows this.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import PermissionDenied
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.commands.ctl.kube.kinds import BUILT_IN
from etcdpy.commands.ctl.kube.layout import DEFAULT_PREFIX, KUBE_SYSTEM, Layout
from etcdpy.commands.ctl.kube.objects import recognize
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.labels import key_label
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.proto.kv_pb2 import KeyValue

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


class KubernetesKeys:
    """Recognizes the keys of Kubernetes. Other programs use the prefix /registry/ too."""

    def __init__(self, client: CommandClient) -> None:
        self._client = client
        self._layout = Layout()

    def refuse(self, pair: KeyValue) -> None:
        """Raise CommandError for a key of Kubernetes. Raises EtcdError."""
        place = self._layout.place(pair.key)
        is_built_in = place is not None and place.resource in BUILT_IN
        if is_built_in or recognize(pair) or (pair.key.startswith(DEFAULT_PREFIX) and self._has_kubernetes):
            raise CommandError(
                f"{key_label(pair.key)} belongs to Kubernetes, whose objects only its API server may move "
                "or delete; use kubectl"
            )

    @cached_property
    def _has_kubernetes(self) -> bool:
        request = pb.RangeRequest(key=self._layout.key(KUBE_SYSTEM), count_only=True)
        with suppress(PermissionDenied):
            return self._client.try_call(rpcs.RANGE, request).count > 0
        return False

"""The plan of `apply`: the differences between a file and the cluster."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.changes.history import side_by_side
from etcdpy.commands.ctl.changes.plan import KeyState, Plan, WriteKind
from etcdpy.proto.kv_pb2 import Event, KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

# A part of a name that has only digits.
_INDEX: Final = re.compile(rb"(?<![^/])[0-9]+(?![^/])")


@dataclass(frozen=True, slots=True)
class FileTarget:
    """The state that `apply` brings about.

    Attributes:
        values: the file's values by name. A key is the prefix followed by a name.
        prunes: whether keys that the file lacks are deleted.
        only_creates: whether keys that exist keep their values.
        skipped, skip_reason, skips_hidden_names, lists: as in `KeyFile`.
    """

    prefix: bytes
    values: Mapping[bytes, bytes]
    prunes: bool
    only_creates: bool
    skipped: Collection[bytes] = ()
    skip_reason: str = ""
    skips_hidden_names: bool = False
    lists: Collection[bytes] = ()

    def may_prune(self, key: bytes) -> bool:
        """Return whether a key under the prefix is deleted if the file has no value for it."""
        name = key.removeprefix(self.prefix)
        is_hidden = self.skips_hidden_names and b"/." in b"/" + name
        return self.prunes and not is_hidden and name not in self.skipped

    def is_in_list(self, key: bytes) -> bool:
        """Return whether a key under the prefix belongs to an item of one of the file's lists."""
        name = key.removeprefix(self.prefix)
        return bool(self.lists) and any(
            name[: index.start()] in self.lists for index in _INDEX.finditer(name)
        )

    def skipped_keys(self) -> list[bytes]:
        """Return the keys that the skipped names would have had, in order."""
        return [self.prefix + name for name in sorted(self.skipped)]

    def value_of(self, key: bytes) -> bytes | None:
        """Return the file's value for a key under the prefix, or None."""
        return self.values.get(key.removeprefix(self.prefix))


class FilePlan(Plan):
    """A plan that also notices writes to keys that needed no change, because they can contradict the file.

    Attributes:
        equal: the number of keys that had the file's value at the baseline.
        shared: the number of the file's keys that existed at the baseline.
        old_items: the keys in the file's lists that the file lacks, and that stay.
    """

    def __init__(self, target: FileTarget, *, keeps_replaced_values: bool) -> None:
        super().__init__(keeps_replaced_values=keeps_replaced_values)
        self.target = target
        self.equal = 0
        self.shared = 0
        self.old_items: list[bytes] = []

    def compare(
        self,
        live: Iterable[KeyValue],
        advance: Callable[[int], None],
        check_deletion: Callable[[KeyValue], None],
    ) -> None:
        """Add the differences from the baseline's keys. `advance` is called for each key of the file."""
        target = self.target
        wanted = (
            KeyValue(key=target.prefix + name, value=target.values[name]) for name in sorted(target.values)
        )
        for key, then, now in side_by_side(wanted, live):
            if then is not None:
                advance(1)
                self.shared += now is not None
            elif not target.may_prune(key):
                if now is not None and not now.lease and target.is_in_list(key):
                    self.old_items.append(key)
                continue
            elif now is not None and not now.lease:
                check_deletion(now)
            if now is None or now.lease:
                self.add(key, then, now)
            elif then is not None and then.value == now.value:
                self.equal += 1
            elif target.only_creates:
                self._insert(key, WriteKind.NONE, KeyState.KEPT)
            else:
                self.add(key, then, now)

    def record(self, event: Event) -> bool:
        pair = event.kv
        if super().record(event):
            return True
        row = self._database.execute(
            "SELECT id, action, state FROM changes WHERE key = ?", (pair.key,)
        ).fetchone()
        is_contradiction = self._contradicts_file(event)
        if row is None:
            if is_contradiction:
                self._insert(pair.key, WriteKind.NONE, KeyState.MODIFIED)
            return False
        number, action, state = row
        if state == KeyState.LEASED:
            return False
        if is_contradiction:
            self.set_state(number, KeyState.MODIFIED)
        elif self.target.only_creates:
            self.set_state(number, KeyState.KEPT)
        elif action == WriteKind.NONE:  # this write has ended an earlier contradiction
            self._database.execute("DELETE FROM changes WHERE id = ?", (number,))
            self._database.execute("DELETE FROM old_values WHERE id = ?", (number,))
        return False

    def _contradicts_file(self, event: Event) -> bool:
        value = self.target.value_of(event.kv.key)
        if event.type == Event.DELETE:
            return value is not None
        if value is None:
            return self.target.may_prune(event.kv.key) and not event.kv.lease
        return not self.target.only_creates and (event.kv.value != value or event.kv.lease != 0)

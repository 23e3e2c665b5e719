"""The plan of `apply`: the differences between a file and the cluster."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.tools.changes.plan import KeyState, Plan, WriteKind
from etcdpy.tools.history.keys import side_by_side

if TYPE_CHECKING:
    from etcdpy.tools.files.formats.content import KeyFile


@dataclass(frozen=True, slots=True)
class FileTarget:
    """The state that `apply` brings about.

    Attributes:
        file: the parsed file. Each key is `prefix` followed by one of its names.
        prunes: whether keys that the file lacks are deleted.
        only_creates: whether keys that exist keep their values.
        is_tree: whether the format is `tree`, whose keys programs read as one object.
        is_exact: whether the prefix must have no other keys than the file's.
    """

    prefix: bytes
    file: KeyFile
    prunes: bool
    only_creates: bool
    is_tree: bool
    is_exact: bool

    def must_be_absent(self, key: bytes) -> bool:
        """Return whether a key under the prefix, for which the file has no value, is a difference."""
        name = key.removeprefix(self.prefix)
        if not self.prunes:
            return not self.only_creates and (self.is_exact or self.is_removed(key))
        is_hidden = self.file.skips_hidden_names and b"/." in b"/" + name
        return not is_hidden and name not in self.file.skipped

    def is_removed(self, key: bytes) -> bool:
        """Return whether a nested file implies the deletion of a key for which it has no value.

        It does if it sets the key or a folder above it to nothing, or if the key belongs to an item of a list
        that is now shorter, or has become a single value.
        """
        file = self.file
        if not file.is_nested:
            return False
        name = key.removeprefix(self.prefix)
        folder = b""
        for part in name.split(b"/"):
            if part.isdigit() and (folder in file.lists or (folder and folder[:-1] in file.values)):
                return True
            if folder + part in file.empty_names:
                return True
            folder += part + b"/"
        return name + b"/" in file.lists

    def skipped_keys(self) -> list[bytes]:
        """Return the keys that the skipped names would have had, in order."""
        return [self.prefix + name for name in sorted(self.file.skipped)]

    def value_of(self, key: bytes) -> bytes | None:
        """Return the file's value for a key under the prefix, or None."""
        return self.file.values.get(key.removeprefix(self.prefix))


class FilePlan(Plan):
    """A plan that also notices writes to keys that needed no change, because they can contradict the file.

    Attributes:
        equal: the number of keys that had the file's value at the baseline.
        shared: the number of the baseline's keys that the file sets or removes by name.
        leased_keys: the baseline's keys with a lease that the file would change or remove by name.
    """

    def __init__(self, target: FileTarget, *, keeps_replaced_values: bool) -> None:
        super().__init__(keeps_replaced_values=keeps_replaced_values)
        self.target = target
        self.equal = 0
        self.shared = 0
        self.leased_keys: list[bytes] = []

    def compare(
        self,
        live: Iterable[KeyValue],
        advance: Callable[[int], None],
        check_deletion: Callable[[KeyValue], None],
    ) -> None:
        """Add the differences from the baseline's keys. `advance` is called for each key of the file."""
        target = self.target
        values = target.file.values
        wanted = (KeyValue(key=target.prefix + name, value=values[name]) for name in sorted(values))
        for key, then, now in side_by_side(wanted, live):
            if then is not None:
                advance(1)
            elif not target.must_be_absent(key):
                continue
            if now is not None:
                self.shared += then is not None or target.is_removed(key)
                is_named = then is not None or key.removeprefix(target.prefix) in target.file.empty_names
                if now.lease and is_named and not target.only_creates:
                    self.leased_keys.append(key)
                elif then is None and not now.lease:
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
        # The key was listed only because an earlier write contradicted the file. It now agrees again.
        elif action == WriteKind.NONE:
            self._database.execute("DELETE FROM changes WHERE id = ?", (number,))
            self._database.execute("DELETE FROM old_values WHERE id = ?", (number,))
        return False

    def _contradicts_file(self, event: Event) -> bool:
        value = self.target.value_of(event.kv.key)
        if event.type == Event.DELETE:
            return value is not None
        if value is None:
            return self.target.must_be_absent(event.kv.key) and not event.kv.lease
        return not self.target.only_creates and (event.kv.value != value or event.kv.lease != 0)

"""Suggests `rollback --revert` for objects that still exist, because `undelete` only creates.

All functions raise EtcdError.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.changes.suggestions import archive_flags, revert_command
from etcdpy.commands.ctl.kube.request import kube_command
from etcdpy.commands.ctl.kube.search import DeletionSearch
from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.layout import Place
from etcdpy.tools.kube.objects import encryption_key, read_generation, read_object
from etcdpy.tools.kube.pending import PendingDeletions
from etcdpy.tools.kube.remedies import Remedy
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.history.keys import History
lazy from etcdpy.tools.kube.live import Registry

_STORAGE: Final = (kinds.CLAIMS, kinds.VOLUMES)


def revert_mark(registry: Registry[CommandClient], place: Place) -> Iterator[Remedy]:
    """Yield the way to keep a terminating claim or volume. Its finalizer has only delayed the deletion."""
    if place.resource not in _STORAGE or (pair := registry.read_pair(place)) is None:
        return
    subject = read_object(place, pair)
    if not subject.is_terminating:
        return
    if any(found is None or found.is_terminating for found in map(registry.read, place.containers)):
        return  # the namespace controller would delete it again
    history = registry.history_of(place)
    options = registry.client.options
    if PendingDeletions(registry).releases(subject):
        yield Remedy(
            f"Removing the deletion mark of {place} also restores its old reclaim policy, which can erase "
            "the disk. When its PVC is back and no longer terminating, run:",
            kube_command(registry, "undelete", *place.arguments),
        )
        return
    began = _find_write(history, pair, lambda old: not read_object(place, old).is_terminating)
    timeline = ""
    if not began and "from-backup" in options.given:
        search = DeletionSearch(history, registry.layout)
        timeline = search.run(bool).timeline
        began = next((deletion.began for deletion in search.deletions() if not deletion.ended), 0)
    if began:
        command = revert_command(history, began, pair.mod_revision, *archive_flags(options, timeline))
        when = " while its owner exists" if subject.owners else ""
        yield Remedy(f"To keep {place}, remove its deletion mark{when}:", command)
    else:
        yield Remedy(
            f"The deletion mark of {place} is compacted, so removing it needs --from-backup. Without a "
            "backup, make sure that the volume has the policy Retain. Only then let the deletion finish, "
            "and undelete it with --from-snapshot."
        )
    if name := subject.detail("volume"):
        yield from revert_mark(registry, Place(kinds.VOLUMES, "", name))


def revert_overwrite(
    registry: Registry[CommandClient], place: Place, moment: int, timeline: str
) -> Iterator[Remedy]:
    """Yield the command that resets an object to the revision `moment`, or with 0, undoes its last change."""
    pair = registry.read_pair(place)
    if (
        pair is None
        or pair.version == 1
        or (moment and not pair.create_revision <= moment < pair.mod_revision)
    ):
        return
    history = registry.history_of(place)
    flags = archive_flags(registry.client.options, timeline)
    if place.resource == kinds.CLAIMS and encryption_key(pair.value):
        yield Remedy(
            f"Only if kubectl shows {place} as Terminating, undo its last write. "
            "If it stays so, `history` lists the earlier writes:",
            revert_command(history, pair.mod_revision, pair.mod_revision, *flags),
        )
    # Suggest nothing for these: an older claim or volume can be unbound, or have the reclaim policy Delete.
    if place.resource in (*_STORAGE, kinds.NAMESPACES):
        return
    if moment:
        first = moment + 1 if timeline or history.has(moment) else 0
        effect = f"sets it back to revision {moment}"
    else:
        # After a change, controllers write the object's status. That does not raise its generation.
        generation = read_generation(pair.value)
        first = _find_write(
            history, pair, lambda old: not generation or read_generation(old.value) != generation
        )
        effect = "undoes its last change" if generation else "undoes its last write, even a controller's"
    if first:
        command = revert_command(history, first, pair.mod_revision, *flags)
        yield Remedy(f"If {place} was overwritten by mistake, this {effect}:", command)
    else:
        yield Remedy(
            f"If {place} was overwritten by mistake, `history` finds that write, and `rollback --revert` "
            "undoes it. After a compaction, both need --from-backup."
        )


def _find_write(history: History, pair: KeyValue, is_wanted: Callable[[KeyValue], bool]) -> int:
    """Return the revision that replaced the newest wanted version before `pair`; 0 if there is none."""
    with suppress(CompactedError):
        while pair.version > 1:
            previous = next(history.pairs(pair.mod_revision - 1))
            if is_wanted(previous):
                return pair.mod_revision
            pair = previous
    return 0

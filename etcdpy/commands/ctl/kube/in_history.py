"""What `history` adds for Kubernetes' keys: an object's metadata, and the command that brings it back."""

import re
from contextlib import suppress
from typing import Final

from etcdpy.client.errors import CompactedError, PermissionDenied
from etcdpy.commands.ctl.changes.suggestions import archive_flags
from etcdpy.commands.ctl.kube.request import kube_command
from etcdpy.foundation.escaping import printable
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.kube.deletions import is_routine
from etcdpy.tools.kube.documents import PROTOBUF_MAGIC
from etcdpy.tools.kube.layout import KUBE_SYSTEM, Layout, guess_layouts
from etcdpy.tools.kube.live import Registry
from etcdpy.tools.kube.objects import KubeObject, read_managers, recognize, unreadable_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.history.changes import Change, Findings

# Matches the API server's own records, which are no objects and have no uid. It rewrites one every 10 s.
_RECORD: Final = re.compile(rb"(.*/)(?:masterleases|peerserverleases|ranges)/[^/]+")


def read_metadata(key: bytes, value: bytes | None) -> dict[str, object]:
    """Return the JSON fields of an object; none for any other value."""
    if value is None or (found := recognize(KeyValue(key=key, value=value))) is None:
        return {}
    subject = found[1]
    return {
        **subject.json_fields(),
        "api_version": subject.api_version or None,
        "terminating": subject.is_terminating if subject.uid else None,
        "owners": [f"{owner.kind}/{owner.name}" for owner in subject.owners],
        "field_managers": read_managers(value),
        "encryption_key": subject.encryption_key or None,
        **({"read_error": subject.read_error} if subject.read_error else {}),
    }


def metadata_lines(key: bytes, value: bytes | None) -> list[str]:
    """Return the fields of `read_metadata` as lines for a terminal."""
    if value is None or (found := recognize(KeyValue(key=key, value=value))) is None:
        if value and value.startswith(PROTOBUF_MAGIC) and _RECORD.fullmatch(key):
            return [f"object: a record of the API server, {len(value):,} bytes"]
        return []
    subject = found[1]
    name = "/".join(filter(None, subject.place[1:]))
    identity = f"uid {subject.uid}" if subject.uid else f"encrypted with {subject.encryption_key}"
    if subject.read_error:
        identity = f"unreadable ({subject.read_error})"
    lines = {
        "object": f"{subject.api_version} {subject.kind} {name}, {identity}, {len(value):,} bytes".lstrip(),
        "state": "terminating" if subject.is_terminating else "",
        "owners": ", ".join(f"{owner.kind}/{owner.name}" for owner in subject.owners),
        "written by": ", ".join(read_managers(value)),
    }
    return [printable(f"{label}: {text}") for label, text in lines.items() if text]


def add_advice(history: History[CommandClient], found: Findings) -> None:
    """Suggest a `kube` command if the newest change is that of a Kubernetes object. Raises EtcdError."""
    newest = found.changes[0]
    source = archive_flags(history.client.options, found.timeline)
    if (recognized := _read_subject(history, newest)) is None:
        if history.selection.is_prefix and (record := _RECORD.fullmatch(newest.key)):
            registry = Registry(history.client, Layout(record[1]))
            found.notes += _list_advice(registry, source) if _has_kube_system(registry) else ()
        return
    registry = Registry(history.client, recognized[0])
    subject = recognized[1]
    # Kubernetes deletes one key per revision. A larger deletion is another client's, and needs `rollback`.
    is_alone = sum(change.count for change in found.changes if change.revision == newest.revision) == 1
    if subject.is_terminating:
        verb = "is" if newest.is_put else "was"
        found.notes.append(
            f"{subject.place} {verb} terminating. Kubernetes deletes that version if it returns."
        )
    if subject.read_error:
        found.notes.append(f"Warning: {unreadable_text([subject])}, so it may be terminating or have owners.")
    if is_alone and not newest.is_put:
        found.undelete_command = kube_command(registry, "undelete", *subject.place.arguments, *source)
    if history.selection.is_prefix or (is_routine(subject) and not newest.is_put):
        found.notes += _list_advice(registry, source)


def _list_advice(registry: Registry[CommandClient], source: list[str]) -> tuple[str, str]:
    return (
        "These are Kubernetes' objects. To list what was deleted, without Leases and routine changes:",
        f"  {kube_command(registry, 'deleted', *source)}",
    )


def _has_kube_system(registry: Registry) -> bool:
    with suppress(PermissionDenied):
        return registry.read_pair(KUBE_SYSTEM) is not None
    return False


def _read_subject(history: History, change: Change) -> tuple[Layout, KubeObject] | None:
    """Return the object that a change has written or deleted."""
    if not (readings := list(guess_layouts(change.key))):
        return None
    if (value := change.value if change.is_put else change.previous) is not None:
        return recognize(KeyValue(key=change.key, value=value))
    with suppress(CompactedError):
        revision = change.revision if change.is_put else change.revision - 1
        pairs = History(history.client, Selection(change.key, is_prefix=False)).pairs(revision)
        return next(map(recognize, pairs), None)
    # The value is compacted, so look for the namespace kube-system under the same prefix.
    for layout, place in readings:
        if _has_kube_system(Registry(history.client, layout)):
            return layout, KubeObject(place, place.kind_word)
    return None

"""Copies the Kubernetes objects to undelete as they were at the *moment*, the revision before the deletion.

A *span* is the range of `--revisions`, and its *rows* are the deletions that `kube deleted` lists in it.
The values go into a private temporary database, so that no later compaction can remove them.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Final

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.from_snapshot import reading_snapshot
from etcdpy.commands.ctl.kube.reverts import revert_mark, revert_overwrite
from etcdpy.commands.ctl.kube.search import DeletionSearch
from etcdpy.commands.ctl.kube.snapshot import temporary_pairs
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.kube.compression import FRAME_MAGIC
from etcdpy.tools.kube.decision import STILL_TERMINATING, Omission
from etcdpy.tools.kube.deletions import Deletion, choose_deletion, find_deletions
from etcdpy.tools.kube.kinds import CRDS, NAMESPACES
from etcdpy.tools.kube.layout import KUBE_SYSTEM, Place
from etcdpy.tools.kube.objects import KubeObject, encryption_key, read_object
from etcdpy.tools.kube.remedies import Refusal
from etcdpy.tools.kube.selection import select, why_never_restored
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.kube.archive import read_archived
lazy from etcdpy.tools.history.changes import Findings
lazy from etcdpy.tools.kube.live import Registry

KEEP_HISTORY: Final = (
    "The API server compacts the history within minutes. `etcdpyctl snapshot save FILE` keeps it for "
    "--from-snapshot"
)
OTHER_DELETIONS_MAX: Final = 5


class Past(ABC):
    """The objects that one run brings back. `load` sets the attributes.

    Attributes:
        root: the object that the user has named; None for a span.
        roots: that object, or the rows of the span.
        members: the roots and all that belongs to them, in the order of writing.
        omissions: the rows whose old state the source cannot provide.
        encrypted: the other objects that may belong to a root, but hide their owners.
        is_partial: some dependents of the root may be missing, because they did not exist at the moment.
        needs_second_run: the root got dependents after the moment, and a note says how to add them.
        revision: the moment; for a span, that of its oldest row.
        deleted_at: the revision at which the root's deletion began; 0 for the newest state of a snapshot.
        source: `history`, `backup` or `snapshot`.
    """

    def __init__(self, registry: Registry[CommandClient], columns: str) -> None:
        self._registry = registry
        self._options = registry.client.options
        self._objects: dict[Place, KubeObject] = {}
        self._values = temporary_pairs(columns)
        self.root: KubeObject | None = None
        self.roots: list[KubeObject] = []
        self.members: list[KubeObject] = []
        self.omissions: list[Omission] = []
        self.encrypted: set[Place] = set()
        self.is_partial = False
        self.needs_second_run = False
        self.revision = 0
        self.deleted_at = self._options.number("deleted-at")
        self.source = next(
            (source for source in ("backup", "snapshot") if f"from-{source}" in self._options.given),
            "history",
        )
        self.timeline = ""
        self.notes: list[str] = []

    def close(self) -> None:
        self._values.close()

    @property
    @abstractmethod
    def arguments(self) -> tuple[str, ...]:
        """The words that select the same objects on a command line."""

    @property
    @abstractmethod
    def title(self) -> str:
        """What the preview calls these objects."""

    @abstractmethod
    def load(self) -> None:
        """Read the source that the flags name. Raises CommandError, EtcdError or sqlite3.Error."""

    @abstractmethod
    def value(self, place: Place) -> bytes:
        """Return the old bytes of a member."""

    @abstractmethod
    def _copy(self, pairs: Iterable[KeyValue]) -> None:
        """Keep what may be needed of the state at `revision`."""

    def _other_sources(self) -> str:
        if self.source == "snapshot":
            return "take an earlier snapshot"
        return "pass --from-snapshot" if self.timeline else "pass --from-backup or --from-snapshot"

    def _load_revision(self) -> None:
        history = self._registry.history
        try:
            with Progress("Reading the old objects", in_bytes=False):
                self._copy(history.pairs(self.revision))
        except CompactedError:
            if not self.timeline:
                raise CommandError(
                    f"revision {self.revision} is compacted; {self._other_sources()}"
                ) from None
            with closing(read_archived(history, self.timeline, self.revision)) as pairs:
                self._copy(pairs)

    def _check_cluster(self) -> None:
        old = self._objects.get(KUBE_SYSTEM)
        new = self._registry.read(KUBE_SYSTEM)
        if old is not None and new is not None and old.is_same(new):
            return
        if old and new and old.uid and new.uid:
            text = f"the snapshot is of another cluster: its kube-system has uid {old.uid}, not {new.uid}"
        else:
            text = "no uid of kube-system confirms that the snapshot is this cluster's"
        if not self._options.is_set("allow-other-cluster"):
            raise CommandError(f"{text}. --allow-other-cluster uses it anyway")
        self.notes.append(f"Warning: {text}. Encryption keys with equal names may differ.")


class NamedPast(Past):
    """One object at the moment before its deletion."""

    def __init__(self, registry: Registry[CommandClient], place: Place) -> None:
        super().__init__(registry, "key UNIQUE, undecoded_namespace, pair")
        self._place = place

    @property
    def arguments(self) -> tuple[str, ...]:
        return self._place.arguments

    @property
    def title(self) -> str:
        return f"{self._place} at revision {self.revision} of the {self.source}"

    def load(self) -> None:
        current = self._registry.read(self._place)
        if current is not None and current.is_terminating:
            advice = f". {KEEP_HISTORY}" if self.source == "history" else ""
            text = f"cannot undelete {self._place}: {STILL_TERMINATING}{advice}"
            raise Refusal(text, revert_mark(self._registry, self._place))
        if self.source == "snapshot":
            self._load_snapshot()
        else:
            self._find_moment(current)
            self._load_revision()
            while "deleted-at" not in self._options.given and self._move_before_container():
                self._load_revision()
        if self._place not in self._objects:
            raise CommandError(f"{self._place} did not exist at revision {self.revision}; see `kube deleted`")
        self.root = self._objects[self._place]
        self.roots = [self.root]
        self.members = self._select(self.root)
        self.encrypted.difference_update(member.place for member in self.members)
        if container := self._terminating_container():
            self.is_partial = True
            self.notes.append(
                f"Warning: {container} was terminating by then, so this run lacks dependents that went "
                "earlier. To get them, pass the revision at which that deletion began as --deleted-at."
            )
        self._objects.clear()

    def value(self, place: Place) -> bytes:
        key = self._registry.layout.key(place)
        (data,) = self._values.execute("SELECT pair FROM pairs WHERE key = ?", (key,)).fetchone()
        return KeyValue.FromString(data).value

    def _find_moment(self, current: KubeObject | None) -> None:
        history = self._registry.history_of(self._place)
        history.check_past("deleted-at", self.deleted_at)
        search = DeletionSearch(history, self._registry.layout)
        found = search.run(lambda deletions: bool(self.deleted_at or (deletions and deletions[0].began)))
        deletions = search.deletions()
        self.timeline = found.timeline
        self.notes += found.notes
        if self.deleted_at:
            ending = (deletion.revision for deletion in deletions if deletion.ended == self.deleted_at)
            self.deleted_at = next(ending, self.deleted_at)
        else:
            self.deleted_at = self._choose(deletions, current, found)
        self.revision = self.deleted_at - 1
        own = min((deletion.began for deletion in deletions if deletion.began >= self.deleted_at), default=0)
        if own > self.deleted_at:
            self.notes.append(
                f"It was deleted later, at revision {own}. Objects and changes from in between do not return."
            )
        if others := [str(deletion.began) for deletion in deletions if deletion.began not in (0, own)]:
            revisions = ", ".join(others[:OTHER_DELETIONS_MAX])
            self.notes.append(f"This name was also deleted at revision {revisions}; --deleted-at chooses.")

    def _terminating_container(self) -> Place | None:
        found = map(self._objects.get, self._place.containers)
        return next(
            (existing.place for existing in found if existing is not None and existing.is_terminating), None
        )

    def _move_before_container(self) -> bool:
        """Go back to before the deletion of the root's namespace or CRD, if it has caused the root's.

        Kubernetes deletes their contents in any order, so dependents may be gone before the root. Return
        whether the moment has changed.
        """

        def find_mark(deletions: Sequence[Deletion]) -> int:
            return next((deletion.began for deletion in deletions if deletion.began < self.deleted_at), 0)

        if (container := self._terminating_container()) is None:
            return False
        search = DeletionSearch(self._registry.history_of(container), self._registry.layout)
        search.run(lambda deletions: bool(find_mark(deletions)))
        root = self._objects.get(self._place)
        if root is None or (began := find_mark(search.deletions())) <= root.create_revision:
            return False
        self.notes.append(f"It went with {container}, so it returns as it was before that deletion.")
        if any(
            selected.create_revision >= began and not why_never_restored(selected)
            for selected in self._select(root)
        ):
            self.notes.append(
                "Warning: it got more dependents during that deletion. To add them, run this a second time "
                f"with --deleted-at={self.deleted_at} before you start the controller manager."
            )
            self.is_partial = True
            self.needs_second_run = True
        self.deleted_at = began
        self.revision = began - 1
        self._objects.clear()
        self.encrypted.clear()
        self._values.execute("DELETE FROM pairs")
        return True

    def _choose(self, deletions: Sequence[Deletion], current: KubeObject | None, found: Findings) -> int:
        chosen = choose_deletion(deletions, current)
        place = self._place
        if chosen is None:
            problem = f"the {self.source} has no deletion of {place} after revision {found.begins_after}."
            if current is not None:
                problem += " It exists, but nothing shows whether all that belonged to it does."
            advice = (
                "`kube deleted` lists the deletions, and --revisions brings back several at once. "
                f"For what is compacted, {self._other_sources()}"
            )
            text = " ".join([problem, *self.notes, *self._registry.prefix_hints(), advice])
            raise Refusal(text, revert_overwrite(self._registry, place, 0, self.timeline))
        if not chosen.began:
            raise CommandError(
                f"the {self.source} has {place} only as terminating: the revision before its deletion mark "
                f"is compacted; {self._other_sources()}"
            )
        if place.is_container and chosen.subject.encryption_key:
            raise CommandError(
                f"{place} is encrypted, which hides its deletion mark. Pass the revision of the put that set "
                "the mark as --deleted-at (`history` lists the puts), or pass --from-snapshot"
            )
        return chosen.began

    def _load_snapshot(self) -> None:
        layout = self._registry.layout
        moment = self.deleted_at - 1 if self.deleted_at else None
        with reading_snapshot(self._options) as snapshot:
            self._copy(snapshot.pairs(layout.prefix, moment))
            self._check_cluster()
            root = self._objects.get(self._place)
            if root is None or root.is_terminating:
                problem = f"{self._place} is {'not' if root is None else 'terminating'} in the snapshot."
                advice = "Take one from before the deletion"
                deletions = find_deletions(self._place, snapshot.versions(layout.key(self._place)))
                if deletions and deletions[0].began > snapshot.compacted:
                    advice = f"The snapshot's history has it: pass --deleted-at={deletions[0].began}"
                raise CommandError(" ".join([problem, *self._registry.prefix_hints(), advice]))
        self.revision = moment or snapshot.revision
        if moment is None:
            self.notes.append(
                "Warning: a snapshot has its own state. Later changes are missing, "
                "and objects that were deleted on purpose since then return too."
            )

    def _copy(self, pairs: Iterable[KeyValue]) -> None:
        """Keep the values that may be needed. Decode the cluster-scoped ones and the root's namespace."""
        root = self._place
        home = root.home
        context = KUBE_SYSTEM, *root.containers
        for pair in pairs:
            place = self._registry.layout.place(pair.key)
            if place is None or (place.resource == "events" and place != root):
                continue
            # An object in a namespace has all its dependents there.
            if root.namespace and place.namespace != home and place not in context:
                continue
            if root.resource != NAMESPACES and not pair.lease and encryption_key(pair.value):
                self.encrypted.add(place)
            if is_decoded := place.namespace in ("", home):
                self._objects[place] = read_object(place, pair)
            row = pair.key, None if is_decoded else place.namespace, pair.SerializeToString()
            self._values.execute("INSERT OR IGNORE INTO pairs VALUES (?, ?, ?)", row)

    def _select(self, root: KubeObject) -> list[KubeObject]:
        """Select the members, after decoding the other namespaces that can have some."""
        query = "SELECT pair FROM pairs WHERE undecoded_namespace"
        if root.place.resource == CRDS or any(
            not selected.place.namespace
            for selected in select(root, self._objects.values())
            if selected is not root
        ):
            rows = self._values.execute(f"{query} IS NOT NULL")
        else:
            # A dependent contains the root's uid, so decode only namespaces with that uid or with a
            # compressed value.
            referring = "SELECT undecoded_namespace FROM pairs WHERE instr(pair, ?) OR instr(pair, ?)"
            rows = self._values.execute(f"{query} IN ({referring})", (root.uid.encode(), FRAME_MAGIC))
        for pair in (KeyValue.FromString(data) for (data,) in rows):
            if (place := self._registry.layout.place(pair.key)) is not None:
                self._objects[place] = read_object(place, pair)
        if root.place.resource != NAMESPACES:
            self.encrypted.update(
                old.place for old in self._objects.values() if old.read_error and not old.is_leased
            )
        return select(root, self._objects.values())

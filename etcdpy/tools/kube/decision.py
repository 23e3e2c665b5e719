"""Decides which deleted Kubernetes objects `kube undelete` creates again, and why it leaves others out."""

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.layout import Place
from etcdpy.tools.kube.objects import MALFORMED, KubeObject, unreadable_text
from etcdpy.tools.kube.remedies import Remedy, helm_remedies
from etcdpy.tools.kube.selection import handle, owner_handles, why_never_restored

SILENT: Final = "silent"
OWNER_MISSING: Final = "owner-missing"
TERMINATING: Final = "terminating"
NAME_TAKEN: Final = "name-taken"
STILL_TERMINATING: Final = (
    "it is still terminating, and cannot be created while it exists. "
    "Do not let a deletion finish before the volumes of its PVCs, if any, have the policy Retain"
)
_OVERRIDE: Final = "which can break every list of its kind; --allow-unreadable writes it anyway"
# A new object with the same name does not have the old one's data.
_IRREPLACEABLE: Final = (kinds.CLAIMS, kinds.SECRETS)
_RECLAIMING: Final = ("Delete", "Recycle")
_LOST_SHOWN: Final = 10


@dataclass(slots=True)
class Live:
    """The part of the cluster's present state that the decision needs.

    Attributes:
        encryption_keys: for each resource, the keys that its values use. "" stands for unencrypted values.
        lost_encrypted: encrypted or unreadable objects that are gone, and may have been dependents.
    """

    objects: dict[Place, KubeObject] = field(default_factory=dict)
    encryption_keys: dict[str, set[str]] = field(default_factory=dict)
    lost_encrypted: set[Place] = field(default_factory=set)


class Omission(NamedTuple):
    """Why an object is left out. `reason` is a stable name for scripts. A failure makes the exit code 1."""

    subject: KubeObject
    reason: str
    text: str
    is_failure: bool = True


@dataclass(slots=True)
class Decision:
    """What to create, in order. If `refusal` is set, the named object cannot return, and nothing does."""

    create: list[KubeObject] = field(default_factory=list)
    present: int = 0
    left_out: list[Omission] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    lost_encrypted: list[Place] = field(default_factory=list)
    refusal: Omission | None = None
    remedies: list[Remedy] = field(default_factory=list)


def decide(
    root: KubeObject | None, members: Sequence[KubeObject], live: Live, *, allows_unreadable: bool = False
) -> Decision:
    """Decide which `members` to create. `root` is the one that the user named; None with `--revisions`."""
    rules = _Rules(root, members, live, allows_unreadable)
    omitted = rules.find_omissions()
    if root is not None and root.place in omitted:
        return Decision(refusal=omitted[root.place])
    kept = [member for member in members if member.place not in omitted]
    create = [member for member in kept if member.place not in live.objects]
    for member in kept:
        if omission := _check_volume_of(member, live):
            omitted[omission.subject.place] = omission
    named = [omitted[place] for place in sorted(omitted) if omitted[place].reason != SILENT]
    named.sort(key=lambda omission: omission.reason == OWNER_MISSING)  # causes before their consequences
    notes = [*(_root_notes(root, live) if root else ()), *_notes(kept, live)]
    remedies = list(helm_remedies(kept, live.objects))
    return Decision(
        create, len(kept) - len(create), named, notes, sorted(live.lost_encrypted), remedies=remedies
    )


class _Rules:
    """The checks of single objects. Each returns None if it has no objection."""

    def __init__(
        self, root: KubeObject | None, members: Sequence[KubeObject], live: Live, allows_unreadable: bool
    ) -> None:
        self._named = root.place if root else None
        self._members = {member.place: member for member in members}
        self._live = live
        self._allows_unreadable = allows_unreadable
        self._addresses = {
            text: existing.place for existing in live.objects.values() for text in _addresses(existing)
        }
        self._any_keys = {""}.union(*live.encryption_keys.values())
        self._live_handles = {
            handle(existing) for existing in live.objects.values() if not existing.is_terminating
        }
        self._places: dict[Hashable, Place] = {handle(member): member.place for member in members}
        self._omitted: dict[Place, Omission] = {}

    def find_omissions(self) -> dict[Place, Omission]:
        omitted = self._omitted
        for member in sorted(self._members.values(), key=lambda member: member.create_revision):
            if found := self._check(member):
                omitted[member.place] = found
            elif self._is_created(member.place):
                # `--revisions` restores objects from different moments, so two can have had the same address.
                self._addresses.update(dict.fromkeys(_addresses(member), member.place))
        count = -1
        while count < len(omitted):  # an omission spreads to contents and dependents
            count = len(omitted)
            for place, subject in self._members.items():
                if self._is_created(place) and (
                    found := self._check_holders(subject) or self._check_owners(subject)
                ):
                    omitted[place] = found
        return omitted

    def _is_created(self, place: Place) -> bool:
        return place in self._members and place not in self._omitted and place not in self._live.objects

    def _check(self, subject: KubeObject) -> Omission | None:
        if text := why_never_restored(subject):
            return Omission(subject, SILENT, text, is_failure=False)
        if (current := self._live.objects.get(subject.place)) is not None:
            return _check_name(subject, current)
        if subject.is_malformed:
            return Omission(subject, "malformed", subject.read_error or MALFORMED)
        for text in _addresses(subject):
            if text in self._addresses:
                return Omission(subject, "address-taken", f"its {text} is taken by {self._addresses[text]}")
        omission = self._check_named(subject) if subject.place == self._named else _check_unnamed(subject)
        if omission or self._allows_unreadable:
            return omission
        return self._check_key(subject) or self._check_version(subject)

    def _check_named(self, subject: KubeObject) -> Omission | None:
        claim = subject.detail("claim_uid")
        if claim and claim not in self._live_handles and subject.detail("policy") in _RECLAIMING:
            text = "Kubernetes would reclaim the deleted volume and its disk; undelete its claim first"
            return Omission(subject, "volume-deleted", text)
        # A CSI provisioner keeps running during an undelete, and deletes the disk of a Released volume.
        if _is_reclaimed(subject):
            text = (
                "the volume was Released, so its provisioner would delete the disk. "
                "For its Bound version, pass the revision of its claim's deletion as --deleted-at"
            )
            return Omission(subject, "volume-deleted", text)
        return None

    def _check_key(self, subject: KubeObject) -> Omission | None:
        # The API server can only decrypt with keys that are still configured, and those can differ by
        # resource. So look for a live value of this resource with the same key, or of any resource if this
        # one has no values.
        if subject.encryption_key in self._live.encryption_keys.get(subject.place.resource, self._any_keys):
            return None
        text = (
            f"no live {subject.kind} uses its encryption key {subject.encryption_key}. The key may be retired"
        )
        if not subject.encryption_key:
            text = (
                f"unlike every live {subject.kind}, it is not encrypted. "
                "The provider `identity` may be retired"
            )
        return Omission(subject, "encryption-key", f"{text}, {_OVERRIDE}")

    def _check_version(self, subject: KubeObject) -> Omission | None:
        if subject.place.crd is None or not subject.uid:
            return None
        crd = self._live.objects.get(subject.place.crd) or self._members.get(subject.place.crd)
        version = subject.api_version.rpartition("/")[2]
        if crd is None or not crd.uid:
            return None
        if version not in crd.find("versions"):
            return Omission(
                subject, "version-removed", f"its CRD no longer has version {version}, {_OVERRIDE}"
            )
        if crd.detail("scope") == ("Cluster" if subject.place.namespace else "Namespaced"):
            return Omission(subject, "version-removed", f"its CRD now has another scope, {_OVERRIDE}")
        return None

    def _check_holders(self, subject: KubeObject) -> Omission | None:
        for place in subject.place.containers:
            current = self._live.objects.get(place)
            noun = "CRD" if place.resource == kinds.CRDS else "namespace"
            if current is None and not self._is_created(place):
                return Omission(
                    subject, f"{noun.lower()}-missing", f"its {noun} is gone; undelete {place} first"
                )
            if current is not None and current.is_terminating:
                return Omission(subject, TERMINATING, f"its {noun} {place.name} is still terminating")
        service = subject.place._replace(resource=kinds.SERVICES)
        if subject.place.resource == kinds.ENDPOINTS and service in self._omitted:
            return Omission(subject, SILENT, "its Service is left out", is_failure=False)
        return None

    def _check_owners(self, subject: KubeObject) -> Omission | None:
        """Leave out what the garbage collector would delete, because none of its owners will exist."""
        handles = owner_handles(subject)
        places = [self._places[link] for link in handles if link in self._places]
        if not handles or not self._live_handles.isdisjoint(handles) or any(map(self._is_created, places)):
            return None
        if _has_aggregated_owner(subject, self._live):
            return None
        cause = next((self._omitted[place] for place in places if place in self._omitted), None)
        if cause is None:
            owner = f"{subject.owners[0].kind.lower()}/{subject.owners[0].name}"
            text = f"its owner {owner} is gone, so the garbage collector would delete it; undelete the owner"
            return Omission(subject, OWNER_MISSING, text)
        text = f"its owner {cause.subject.place} is left out"
        if cause.reason == SILENT:
            return Omission(subject, SILENT, text, is_failure=False)
        is_lost = subject.place.resource in _IRREPLACEABLE and not _runs_once(cause.subject)
        return Omission(subject, OWNER_MISSING, text, cause.is_failure or is_lost)


def _has_aggregated_owner(subject: KubeObject, live: Live) -> bool:
    """Return whether another API server stores an owner, so that these keys cannot show whether it exists."""
    servers = (live.objects.get(owner.api_service) for owner in subject.owners)
    return any(server is not None and server.detail("service") for server in servers)


def _runs_once(subject: KubeObject) -> bool:
    return subject.place.resource in (kinds.JOBS, kinds.PODS)


def _check_name(subject: KubeObject, current: KubeObject) -> Omission | None:
    if current.is_terminating:
        return Omission(subject, TERMINATING, STILL_TERMINATING, not _runs_once(subject))
    if subject.is_same(current) or subject.place.is_container:
        return None
    text = f"its name is in use by another object, with uid {current.uid}"
    if not (subject.uid and current.uid):
        text = "its name is in use by another value. That may be a later version, but no uid can be compared"
    return Omission(subject, NAME_TAKEN, text, subject.place.resource in _IRREPLACEABLE)


def _check_unnamed(subject: KubeObject) -> Omission | None:
    """Leave out pods, unfinished Jobs and volumes. They are restored only if the user names them."""
    resource = subject.place.resource
    advice = "would run again; undelete it by name if it should"
    if resource == kinds.PODS:
        return Omission(subject, "bare-pod", f"a pod without a controller {advice}", is_failure=False)
    if resource == kinds.JOBS and not subject.is_finished_job:
        return Omission(subject, "unfinished-job", f"an unfinished Job {advice}", is_failure=False)
    if resource == kinds.VOLUMES:
        return Omission(subject, "volume-deleted", "the volume was deleted, and its disk may be gone")
    return None


def _check_volume_of(claim: KubeObject, live: Live) -> Omission | None:
    """Report a claim's volume if it is gone or taken.

    The claim is still restored, because a StatefulSet would otherwise create an empty one.
    """
    if not (name := claim.detail("volume")):
        return None
    place = Place(kinds.VOLUMES, "", name)
    volume = live.objects.get(place)
    subject = KubeObject(place, "PersistentVolume")
    if volume is None:
        text = (
            f"the volume was deleted, and its disk may be gone, so {claim.place} will be Lost. "
            "If the disk exists, undelete the volume by name; otherwise delete the claim"
        )
        return Omission(subject, "volume-deleted", text)
    if volume.detail("claim_name") and volume.detail("claim_uid") != claim.uid:
        text = f"the volume's claimRef names another claim, so {claim.place} will be Lost"
        return Omission(subject, "volume-taken", text)
    if volume.is_terminating or _is_reclaimed(volume):
        text = f"the volume of {claim.place} is being deleted, and its disk may be gone"
        return Omission(subject, "volume-deleted", text)
    return None


def _is_reclaimed(volume: KubeObject) -> bool:
    return volume.detail("policy") in _RECLAIMING and volume.detail("phase") in ("Released", "Failed")


def _addresses(service: KubeObject) -> list[str]:
    return [
        *(f"address {address}" for address in service.find("address", "addresses") if address != "None"),
        *(f"node port {port}" for port in service.find("node_ports", "health_port")),
    ]


def _root_notes(root: KubeObject, live: Live) -> Iterator[str]:
    current = live.objects.get(root.place)
    if current is not None and not root.is_same(current):
        yield f"{root.place} was made again. It stays as it is, and takes the old contents back."
    if current is None and root.place.resource == kinds.VOLUMES:
        yield "Warning: this brings back only the object of a deleted volume. Its disk may be gone."
    if current is None and root.encryption_key:
        yield "Encryption hides whether it was terminating or has lost its owner. If so, it is deleted again."


def _notes(kept: Sequence[KubeObject], live: Live) -> Iterator[str]:
    volumes = {Place(kinds.VOLUMES, "", name) for claim in kept for name in claim.find("volume")}
    if unreadable := [
        current
        for current in live.objects.values()
        if current.read_error or (current.encryption_key and current.place in volumes)
    ]:
        yield (
            f"Warning: {unreadable_text(unreadable)}, so these checks may have missed a deletion in "
            "progress, a lost disk or an address that is taken."
        )
    if lost := sorted(live.lost_encrypted):
        rest = len(lost) - _LOST_SHOWN
        names = ", ".join(map(str, lost[:_LOST_SHOWN]))
        yield (
            f"Warning: unreadable or encrypted objects hide their owners, and these are gone too: {names}"
            + (f" and {rest:,} more, which -w json lists" if rest > 0 else "")
            + ". If their owners return here, undelete them by name before you resume the operators."
        )
    if unsure := [
        member for member in kept if member.place not in live.objects and _has_aggregated_owner(member, live)
    ]:
        yield (
            f"Warning: owners in an aggregated API cannot be checked, such as that of {unsure[0].place}. "
            "If they are gone, the garbage collector deletes their dependents again."
        )
    encrypted = (old.place for old in kept if old.encryption_key and old.place not in live.objects)
    if any(place.resource == kinds.CLAIMS for place in encrypted):
        yield "Warning: an encrypted PVC hides its volume, and may have lost its disk; see `kubectl get pv`."
    if any(member.find("node_ports", "health_port") for member in kept if member.place not in live.objects):
        yield (
            "Create no NodePort or LoadBalancer Service for three minutes afterwards: "
            "until then, the API server can give it the node port of a restored one."
        )
    if any(member.owners and not live.objects.get(member.place, member).owners for member in kept):
        yield "Some dependents were orphaned. They stay as they are, unless their controller adopts them."

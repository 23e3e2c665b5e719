"""Logs and metrics about a recovered cluster and a rival that both go on. They decide nothing."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from etcdpy.foundation.metrics import labels
from etcdpy.server.report.metric_names import family
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.server.member.member import Member

# Members dial their peers ten times a second, so one that is silent for this long has stopped.
SILENCE_S: Final = 5.0
REPEAT_LOG_S: Final = 30.0


class Contact(NamedTuple):
    """A sign of a member of the other cluster. The old member, on either side, has the last fields."""

    cluster_id: int
    peer_urls: str
    has_leader: bool
    old_name: str = ""
    unread: int | None = None
    is_fenced: bool = False


class Contacts:
    """The recent contacts of one member."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._expires_at: dict[Contact, float] = {}
        self._logged_at: dict[tuple[int, bool, bool], float] = {}

    def add(self, contact: Contact, lasts_s: float = SILENCE_S) -> None:
        now = self._member.clock()
        self._expires_at = {known: self._expires_at[known] for known in self._recent()}
        self._expires_at[contact] = now + lasts_s
        is_split = self._is_split(contact)
        counts = [known.unread for known in self._expires_at if known.cluster_id == contact.cluster_id]
        unread = max((count for count in counts if count is not None), default=None)
        kind = (contact.cluster_id, is_split, unread is None)
        self._logged_at = {known: at for known, at in self._logged_at.items() if now - at < REPEAT_LOG_S}
        if kind in self._logged_at:
            return
        self._logged_at[kind] = now
        fields = {
            "other": f"cluster {contact.cluster_id:x} at {contact.peer_urls}",
            "writes_that_the_new_cluster_lacks": {None: "unknown", 0: "none"}.get(unread, f"up to {unread}"),
            "remedy": "run `etcdpyctl doctor`. No running member is stopped, and no data is deleted",
        }
        if is_split:
            self._member.log.error("split brain; after a recovery, two clusters have a leader", **fields)
        else:
            self._member.log.warn("after a recovery, members of two clusters are running", **fields)

    def unread(self) -> dict[str, int]:
        """Return the latest number of unread writes by the name of the old member."""
        return {contact.old_name: contact.unread for contact in self._recent() if contact.unread}

    def families(self) -> Iterator[Family]:
        recent = sorted(self._recent(), key=lambda contact: contact.peer_urls)
        split = list(filter(self._is_split, recent))
        for name, contacts in (("etcdpy_recovery_other_cluster", recent), ("etcdpy_split_brain", split)):
            clusters = family(name)
            for cluster_id, urls in {contact.cluster_id: contact.peer_urls for contact in contacts}.items():
                clusters.add(1, labels(cluster_id=f"{cluster_id:x}", peer_urls=urls))
            yield clusters
        fenced = family("etcdpy_recovery_fenced_member")
        for name in sorted({contact.old_name for contact in recent if contact.is_fenced}):
            fenced.add(1, labels(member=name))
        yield fenced

    def _recent(self) -> list[Contact]:
        now = self._member.clock()
        return [contact for contact, at in self._expires_at.items() if now <= at]

    def _is_split(self, contact: Contact) -> bool:
        return contact.has_leader and self._member.node.has_recent_leader

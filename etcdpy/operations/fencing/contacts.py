"""The members of related clusters that a member has recently met, and what it reports about them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.advice import SEE_RECOVERY, SET_ASIDE
from etcdpy.foundation.metrics import labels
from etcdpy.operations.fencing.rule import Verdict, decide
from etcdpy.server.report.metric_names import family

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.config.logs.logger import Logger
    from etcdpy.foundation.metrics import Family
    from etcdpy.operations.fencing.sides import Side

# A member that has been silent for this long no longer counts. It has missed two requests by then.
SILENCE_S: Final = 6.0
REPEAT_LOG_S: Final = 30.0


@dataclass(slots=True)
class Contact:
    """The last report of a member of another cluster. Times are those of the event loop.

    Attributes:
        urls: where it has responded, or else its advertised peer URLs. Empty if an archive has shown it.
    """

    side: Side
    urls: tuple[str, ...]
    seen_at: float
    verdict: Verdict = Verdict.GO_ON
    logged_at: float | None = None

    @property
    def place(self) -> str:
        where = f"at {','.join(self.urls)}" if self.urls else "in the archive"
        return f"cluster {self.side.cluster_id:x} {where}"


class Contacts:
    """The contacts of one member, and its verdict about each."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._contacts: dict[tuple[int, int], Contact] = {}

    def __bool__(self) -> bool:
        return bool(self._contacts)

    @property
    def urls(self) -> set[str]:
        return {url for contact in self._contacts.values() for url in contact.urls}

    def side_at(self, url: str) -> Side | None:
        return next((contact.side for contact in self._contacts.values() if url in contact.urls), None)

    def add(self, side: Side, urls: tuple[str, ...], now: float) -> None:
        contact = self._contacts.setdefault((side.cluster_id, side.member_id), Contact(side, urls, now))
        contact.side = side
        contact.urls = urls
        contact.seen_at = now

    def remove(self, url: str) -> None:
        """Forget the members that have no other URL, because they no longer listen there."""
        self._contacts = {key: contact for key, contact in self._contacts.items() if contact.urls != (url,)}

    def having(self, verdict: Verdict) -> list[Contact]:
        return [contact for contact in self._contacts.values() if contact.verdict is verdict]

    def judge(self, own: Side, now: float) -> None:
        """Decide anew about each contact, and forget the silent ones."""
        for key, contact in list(self._contacts.items()):
            verdict = decide(own, contact.side)
            if verdict is Verdict.UNRELATED or now - contact.seen_at > SILENCE_S:
                del self._contacts[key]
            elif verdict is not contact.verdict:
                contact.verdict = verdict
                contact.logged_at = None

    def log(self, now: float) -> None:
        """Log the verdicts that an operator has to know, and repeat them from time to time."""
        for contact in self._contacts.values():
            if contact.logged_at is not None and now - contact.logged_at < REPEAT_LOG_S:
                continue
            contact.logged_at = now
            if contact.verdict is Verdict.SPLIT_BRAIN:
                self._log.error(
                    "split brain; this cluster and another one have both written since a recovery",
                    other=contact.place,
                    remedy="run `etcdpyctl doctor`. No member is stopped, and no data is deleted",
                )
            elif contact.verdict is Verdict.WAIT:
                self._log.warn(
                    "not campaigning, because a recovery has replaced this member's cluster",
                    other=contact.place,
                    remedy=f"to join it, stop this member, {SET_ASIDE}. To keep the old cluster instead, "
                    f"stop the recovered member before it takes a write. {SEE_RECOVERY}",
                )

    def families(self) -> Iterator[Family]:
        split = family("etcdpy_split_brain")
        clusters = {contact.side.cluster_id: contact for contact in self.having(Verdict.SPLIT_BRAIN)}
        for cluster_id, contact in sorted(clusters.items()):
            split.add(1, labels(cluster_id=f"{cluster_id:x}", peer_urls=",".join(contact.urls)))
        yield split

"""Compares all keys with peers through `/members/hashkv`, which etcd serves too."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from etcdpy.state.mvcc.hash import KeepSet
from etcdpy.storage.backend import READ_ERRORS
lazy from etcdpy.server.interfaces.peers import PeerHash, PeerRequests
lazy from etcdpy.server.interfaces.platform import Timer
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.mvcc import HashKV

type ComputeHash = Callable[[int, Callable[[HashKV | None, Exception | None], None]], None]
type PeerHashes = Mapping[int, PeerHash | None]

# A peer refuses a revision that it has not applied yet, so it is asked again after this time.
LAG_S: Final = 0.3


class HashRound:
    """One comparison of HashKV with some peers. `done` is called with the round when it has ended.

    Attributes:
        revision: the revision of the hashes.
        is_current: whether that was this member's revision when the round began.
        own: this member's hash.
        hashes: the hashes of the peers that could be compared with it.
        ahead: the peers that have more revisions than this member's entries produce.
    """

    def __init__(
        self,
        member: Member,
        hash_kv: ComputeHash,
        calls: PeerRequests,
        timer: Timer,
        member_ids: list[int],
        done: Callable[[HashRound], None],
    ) -> None:
        self._member = member
        self._store = member.state.store
        self._hash_kv = hash_kv
        self._calls = calls
        self._timer = timer
        self._member_ids = member_ids
        self._done = done
        self.revision = self._store.revision
        self.is_current = True
        self.own = 0
        self.hashes: dict[int, int] = {}
        self.ahead: list[int] = []
        self._compact_revision = 0
        self._is_repeated = False
        self._peer_revisions: dict[int, int] = {}

    def start(self) -> None:
        if self._is_comparable():
            self._hash_kv(0 if self.is_current else self.revision, self._hashed)
        else:
            self._done(self)

    def _is_comparable(self) -> bool:
        """Without any key, etcd's hash also covers records that a running compaction has yet to remove."""
        store = self._store
        state = self._member.state
        if self._member.is_stopped or store is not state.store or state.damage.is_found:
            return False
        if store.compact_revision <= 0:
            return True
        keys = KeepSet(store, max(self.revision, store.compact_revision))
        try:
            keys.search(store.rows_max)
        except READ_ERRORS as error:
            if not self._member.report_damage(error):
                raise
        return not keys.is_empty

    def _hashed(self, own: HashKV | None, _error: Exception | None) -> None:
        if own is None:
            self._done(self)
            return
        self.own = own.hash
        self._compact_revision = own.compact_revision
        self._ask(self._member_ids)

    def _ask(self, member_ids: list[int]) -> None:
        self._calls.fetch_hashes(0 if self._is_at_compaction else self.revision, self._answered, member_ids)

    @property
    def _is_at_compaction(self) -> bool:
        """Whether a request for the revision would get the hash of a compaction, which is another."""
        return self.revision == self._compact_revision

    def _answered(self, hashes: PeerHashes) -> None:
        for member_id, theirs in hashes.items():
            if theirs is not None:
                self._peer_revisions[member_id] = theirs.revision
                is_same_revision = not self._is_at_compaction or theirs.revision == self.revision
                if theirs.compact_revision == self._compact_revision and is_same_revision:
                    self.hashes[member_id] = theirs.hash
        missing = [member_id for member_id in self._member_ids if member_id not in self._peer_revisions]
        if missing and not self._is_repeated:
            self._is_repeated = True
            self._timer.call_later(LAG_S, partial(self._ask, missing))
        elif not self._peer_revisions and self.is_current:
            # This member may be ahead of all of them for good, because it has applied a change too many.
            self._calls.fetch_hashes(0, self._repeat_at_their_revision, missing)
        elif max(self._peer_revisions.values(), default=0) > self._store.revision:
            self._member.confirm_read(self._caught_up)
        else:
            self._done(self)

    def _repeat_at_their_revision(self, hashes: PeerHashes) -> None:
        revision = min((theirs.revision for theirs in hashes.values() if theirs is not None), default=0)
        if not 0 < revision < self.revision:
            self._done(self)
            return
        self.revision = revision
        self.is_current = False
        self.start()

    def _caught_up(self, error: Exception | None) -> None:
        """This member has now applied every entry that its peers had applied when they answered."""
        if error is None and self._store is self._member.state.store:
            own = self._store.revision
            self.ahead = [member_id for member_id, theirs in self._peer_revisions.items() if theirs > own]
        self._done(self)

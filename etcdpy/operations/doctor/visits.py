"""Sends doctor's requests to one member, and fetches comparable hashes from several members."""

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import Cancelled, DeadlineExceeded, EtcdError, Unavailable
from etcdpy.foundation import threads
from etcdpy.operations.doctor.observations import Hash, Write
from etcdpy.operations.doctor.sources import AUTH_ERRORS
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.overload_pb2 import SlowedClientsRequest, SlowedClientsResponse
from etcdpy.proto.sizes import human_bytes
lazy from etcdpy.operations.doctor.observations import Contact
lazy from etcdpy.operations.doctor.sources import Source

SLOWED_CLIENTS: Final = rpcs.UnaryRpc(
    "/etcdpy.Overload/SlowedClients", SlowedClientsRequest, SlowedClientsResponse
)
NO_RESPONSE: Final = "no response in time"
NOT_FROM_LEARNERS: Final = "learners do not send it"
NOT_LISTED: Final = "the endpoint is a proxy, or its member was removed or has a wrong list"
# Databases up to this size are compared even without `--hash`. Hashing that much takes about a second.
SMALL_DATABASE_BYTES: Final = 32_000_000
USE_HASH: Final = "`etcdpyctl doctor --hash` compares them"
_NOT_ACCEPTED: Final = ("raft proposal dropped", "etcdserver: too many requests")


@dataclass(slots=True, eq=False)
class Visit:
    """The connection to one member, the responses collected so far, and the token to send."""

    source: Source | None
    contact: Contact
    token: str = ""
    is_examined: bool = False

    def ask_status(self) -> None:
        """Refresh the status. Keep the previous status on any error except an authentication error."""
        assert self.source is not None
        try:
            status = self.source.call(rpcs.STATUS, pb.StatusRequest(), self.token)
        except EtcdError as error:
            if self.contact.status is None or error.text in AUTH_ERRORS:
                self.contact = replace(self.contact, status=None, refusal=error_text(error))
        else:
            self.contact = replace(self.contact, status=status, refusal="")

    def list_members(self) -> str:
        """Fetch the member's local member list, which needs no quorum. Return the error, or "".

        Of the learners, only read replicas send it.
        """
        assert self.source is not None
        status = self.contact.status or pb.StatusResponse()
        if status.isLearner and status.version.startswith("3.5."):  # its refusal would be retried
            return NOT_FROM_LEARNERS
        try:
            self._keep_list(self.source.call(rpcs.MEMBER_LIST, pb.MemberListRequest(), self.token).members)
        except EtcdError as error:
            return NOT_FROM_LEARNERS if status.isLearner else error_text(error)
        return "" if self.contact.listed else NOT_LISTED

    def _keep_list(self, members: Sequence[pb.Member]) -> None:
        is_own = any(self.contact.member_id == member.ID for member in members)
        self.contact = replace(self.contact, listed=tuple(members) if is_own else ())

    def _confirm_read(self) -> None:
        """Make a linearizable read of the member list. Unlike reading keys, this works during any alarm."""
        assert self.source is not None
        started = time.monotonic()
        try:
            response = self.source.call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True), self.token)
        except EtcdError as error:
            read_s = math.inf if isinstance(error, DeadlineExceeded | Unavailable | Cancelled) else None
        else:
            read_s = time.monotonic() - started
            # A member that confirms a read was not removed, so its list counts even if it omits that member.
            is_proxy = not any(member.ID and member.peerURLs for member in response.members)
            self.contact = replace(self.contact, listed=() if is_proxy else tuple(response.members))
        self.contact = replace(self.contact, read_s=read_s)

    def examine(self) -> None:
        """Perform a linearizable read, then refresh the status and fetch the metrics and other details."""
        self.is_examined = True
        if self.source is None:
            return
        if (status := self.contact.status) is not None:
            self.contact = replace(
                self.contact, applied_before=status.raftAppliedIndex, revision_before=status.header.revision
            )
            if status.isLearner and not self.contact.listed:
                self.list_members()
            if not status.isLearner or self.contact.listed:  # other learners reject linearizable reads
                self._confirm_read()
            self.ask_status()
        self.contact = self.source.with_details(self.contact)
        if self.contact.metrics is not None and self.contact.metrics.slowed_clients:
            with suppress(EtcdError):  # only root may list the throttled clients
                response = self.source.call(SLOWED_CLIENTS, SlowedClientsRequest(), self.token)
                self.contact = replace(self.contact, slowed=tuple(response.clients))

    def examine_again(self) -> None:
        """Examine the member again if its read succeeded, and record whether its view has changed."""
        if self.contact.is_confirmed:
            view = self.contact.view
            self.examine()
            self.contact = replace(self.contact, is_steady=self.contact.view == view)

    def try_write(self) -> None:
        """Send a test write, unless the member has failed a read or is known to refuse writes."""
        status = self.contact.status
        if status is None or not self.contact.is_confirmed or self.contact.integrity.is_out_of_service:
            return
        write = self._write()
        if write.is_stuck:  # an election can lose a proposal in a healthy cluster
            later = replace(self)  # the visit must keep the status that was taken right after its read
            later.ask_status()
            if later.contact.view.term != status.raftTerm:
                write = self._write()
        self.contact = replace(self.contact, write=write)

    def _write(self) -> Write:
        """List the alarms, which etcd and etcdpy do by committing an entry.

        Any user may do that during any alarm. It creates no revision, and a backup uploads nothing for it.
        The entry is small on purpose: where the network drops large packets, a large one would block all
        later writes.
        """
        assert self.source is not None
        try:
            self.source.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.GET), self.token)
        except EtcdError as error:
            is_stuck = isinstance(error, DeadlineExceeded | Unavailable | Cancelled)
            return Write(error_text(error), is_stuck or error.text in _NOT_ACCEPTED)
        return Write()

    def measure_clock(self) -> None:
        """Measure the member's clock offset more precisely."""
        if self.source is not None:
            self.contact = self.source.with_exact_clock(self.contact)


def hash_all(visits: list[Visit]) -> dict[Visit, Hash | str]:
    """Hash the voters' keys at a revision that all of them have. Retry once if a compaction interferes."""
    missing = dict.fromkeys((visit for visit in visits if not visit.contact.status), "it has sent no status")
    voters = _voters(visits)
    hashes = _hash_at_common_revision(voters)
    if len(_revisions(hashes)) > 1:
        # Use copies, because each visit must keep the status that was taken right after its read.
        copies = [replace(visit) for visit in voters]
        threads.map_at_once(Visit.ask_status, copies)
        hashes = _hash_at_common_revision(copies)
    return {**missing, **dict(zip(voters, hashes, strict=True))}


def hash_if_cheap(visits: list[Visit], *, is_allowed: bool) -> tuple[dict[Visit, Hash | str], str]:
    """Hash the databases if they are small. Return the hashes, or the reason why they were not compared."""
    statuses = [visit.contact.status for visit in _voters(visits) if visit.contact.status]
    if len(statuses) < 2:
        return {}, ""
    if not is_allowed:
        return {}, f"only {USE_HASH}"
    if max(status.dbSizeInUse for status in statuses) > SMALL_DATABASE_BYTES:
        return {}, f"above {human_bytes(SMALL_DATABASE_BYTES)} only {USE_HASH}"
    if len({status.version for status in statuses}) > 1:  # releases of etcd hash tombstones differently
        return {}, f"between different versions only {USE_HASH}"
    hashes = hash_all(_voters(visits))
    problems = [f"a hash was refused: {result}" for result in hashes.values() if isinstance(result, str)]
    if problems or len(_revisions(list(hashes.values()))) > 1:
        return {}, next(iter(problems), "the members were at different revisions")
    return hashes, ""


def _voters(visits: list[Visit]) -> list[Visit]:
    """Return the voters and the read replicas. Other learners refuse to hash."""
    return [
        visit
        for visit in visits
        if (status := visit.contact.status) and (not status.isLearner or visit.contact.listed)
    ]


def _revisions(hashes: list[Hash | str]) -> set[tuple[int, int]]:
    return {(result.revision, result.compact_revision) for result in hashes if isinstance(result, Hash)}


def _hash_at_common_revision(voters: list[Visit]) -> list[Hash | str]:
    revisions = {visit.contact.status.header.revision for visit in voters if visit.contact.status}
    revision = min(revisions, default=0)

    def fetch(visit: Visit, wanted: int = revision) -> Hash | str:
        assert visit.source is not None
        try:
            response = visit.source.call(rpcs.HASH_KV, pb.HashKVRequest(revision=wanted), visit.token)
        except EtcdError as error:
            if visit.contact.read_s == math.inf and not visit.token and "user name" in error.text:
                return "it needs root's login, and a login needs a quorum"
            # etcd 3.5 can hash the last compacted revision only when it is requested as revision 0.
            return fetch(visit, 0) if wanted and "compacted" in error.text else error_text(error)
        return Hash(wanted or response.header.revision, response.compact_revision, response.hash)

    return threads.map_at_once(fetch, voters)


def error_text(error: EtcdError) -> str:
    """Return the message to show for a failed RPC."""
    return NO_RESPONSE if isinstance(error, DeadlineExceeded) else error.text

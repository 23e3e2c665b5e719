"""Collects the observations of a cluster, in a fixed number of steps that each ask all members at once."""

from __future__ import annotations

import math
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.caller import Caller
from etcdpy.client.errors import (
    TEXT_INVALID_TOKEN,
    TEXT_OLD_AUTH_REVISION,
    TEXT_USER_EMPTY,
    AuthFailed,
    Cancelled,
    DeadlineExceeded,
    EtcdError,
    Unavailable,
)
from etcdpy.client.settings import BadEndpoint
from etcdpy.client.sync_async import run_sync
from etcdpy.client.sync_transport import SyncTransport
from etcdpy.doctor import threads
from etcdpy.doctor.causes import Cause, Failure
from etcdpy.doctor.certificates import certificates_in
from etcdpy.doctor.observations import Contact, Hash, Member, Observations
from etcdpy.doctor.sockets import is_local, unix_s
from etcdpy.doctor.sources import AUTH_ERRORS, RemoteSource
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.redaction import hide_in_setting

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.client.settings import Settings
    from etcdpy.doctor.observations import Port
    from etcdpy.doctor.sources import Access, Source

NO_RESPONSE: Final = "no response in time"
WITHHELD: Final = "its URL is less protected than the given endpoints, so the login was not sent there"


def gather(access: Access, local: Source | None = None) -> Observations:
    """Examine the cluster at the endpoints of `access`, or that of a member in this process."""
    with ExitStack() as stack:
        return _Examination(access, stack).run(local)


def may_receive_token(url: str, given_urls: Sequence[str]) -> bool:
    """Return whether an advertised URL protects a token as well as one of the given endpoints."""
    if url.startswith(("https:", "unixs:")):
        return True
    plain = [one for one in given_urls if not one.startswith(("https:", "unixs:"))]
    return any(is_local(one) == is_local(url) for one in plain)


@dataclass(slots=True, eq=False)
class _Visit:
    """A source, what it has responded so far, and the token that it receives."""

    source: Source | None
    contact: Contact
    token: str = ""

    def ask_status(self) -> None:
        """Replace the status. If the call fails, an earlier one stays, unless the token is the cause."""
        assert self.source is not None
        try:
            status = self.source.call(rpcs.STATUS, pb.StatusRequest(), self.token)
        except EtcdError as error:
            if self.contact.status is None or error.text in AUTH_ERRORS:
                self.contact = replace(self.contact, status=None, refusal=_error_text(error))
        else:
            self.contact = replace(self.contact, status=status, refusal="")

    def confirm_read(self) -> None:
        """Let the quorum confirm a read. Unlike a key, the list of members can be read during any alarm."""
        assert self.source is not None
        started = time.monotonic()
        try:
            self.source.call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True), self.token)
        except EtcdError as error:
            read_s = math.inf if isinstance(error, DeadlineExceeded | Unavailable | Cancelled) else None
        else:
            read_s = time.monotonic() - started
        self.contact = replace(self.contact, read_s=read_s)

    def examine(self) -> None:
        """Add a read, the status after it, and the details."""
        if self.source is None:
            return
        if (status := self.contact.status) is not None:
            self.contact = replace(self.contact, applied_before=status.raftAppliedIndex)
            if not status.isLearner:  # learners refuse such reads
                self.confirm_read()
            self.ask_status()
        self.contact = self.source.with_details(self.contact)

    def measure_clock(self) -> None:
        if self.source is not None:
            self.contact = self.source.with_exact_clock(self.contact)


class _Examination:
    """One run of all steps. `stack` closes its connections."""

    def __init__(self, access: Access, stack: ExitStack) -> None:
        self._access = access
        self._stack = stack
        self._given: list[_Visit] = []
        self._token = ""

    def run(self, local: Source | None) -> Observations:
        sources = [local] if local else [self._open(one) for one in self._access.settings.endpoints]
        self._given = threads.map_at_once(_connect, {one.url: one for one in sources}.values())
        connected = [visit for visit in self._given if visit.source is not None]
        shown = threads.map_at_once(lambda one: one.source and one.source.is_auth_enabled(), connected)
        needs_login = True in shown or any(visit.contact.refusal in AUTH_ERRORS for visit in connected)
        login_failure = self._log_in(connected) if needs_login else None
        connected = _of_first_cluster(connected)
        listed, problem = _list_members(connected)
        peer_ports = threads.start(threads.map_at_once, self._inspect_peer_ports, listed)
        visits = threads.map_at_once(self._find, listed) if listed else list(connected)
        present = [visit for visit in visits if visit is not None]
        committed = max((one.contact.status.raftIndex for one in present if one.contact.status), default=0)
        threads.map_at_once(_Visit.examine, present)
        if any((clock := one.contact.clock) and not clock.least_s <= 0 <= clock.most_s for one in present):
            threads.map_at_once(_Visit.measure_clock, present)
        hashes = self._hash(present)
        members = (
            [_member(*three, hashes) for three in zip(listed, visits, peer_ports.result(), strict=True)]
            if listed
            else _responding_members(present, hashes)
        )
        tls = self._access.settings.tls
        return Observations(
            now=unix_s(),
            endpoints=tuple(visit.contact for visit in self._given),
            members=tuple(sorted(members, key=lambda one: (not one.name, len(one.name), one.name, one.id))),
            member_list_problem=problem,
            committed_before=committed,
            is_auth_enabled=True if needs_login else False if False in shown else None,
            login_failure=login_failure,
            client_certificates=certificates_in(tls.cert, tls.ca) if tls and not local else (),
        )

    def _open(self, endpoint: str) -> Source:
        return self._stack.enter_context(closing(RemoteSource(endpoint, self._access)))

    def _log_in(self, connected: list[_Visit]) -> Failure | None:
        """Get a token, and with it the statuses. The password is sent only to the given endpoints."""
        settings = replace(self._access.settings, endpoints=tuple(one.contact.url for one in connected))
        try:
            self._token = _fetch_token(settings)
        except AuthFailed:
            return Failure(Cause.LOGIN_REFUSED, "wrong name or password")
        except (DeadlineExceeded, Unavailable) as error:
            for visit in connected:
                visit.contact = replace(visit.contact, refusal=f"the login failed: {_error_text(error)}")
            return None
        except EtcdError as error:
            return Failure(Cause.LOGIN_REFUSED, error.text)
        if not (self._token.isascii() and self._token.isprintable()):
            return Failure(Cause.LOGIN_REFUSED, "the token has a line break or another invalid character")
        for visit in connected:
            visit.token = self._token
        threads.map_at_once(_Visit.ask_status, connected)
        refusals = {visit.contact.refusal for visit in connected}
        if refusals <= {TEXT_INVALID_TOKEN, TEXT_OLD_AUTH_REVISION}:
            return Failure(Cause.LOGIN_REFUSED, "the token is not valid")
        return Failure(Cause.LOGIN_REQUIRED) if refusals == {TEXT_USER_EMPTY} else None

    def _find(self, member: pb.Member) -> _Visit | None:
        """Return the visit of a member at a given endpoint, or else the best one of its advertised URLs."""
        for visit in self._given:
            if visit.contact.member_id == member.ID:
                return visit
        visits = threads.map_at_once(lambda url: self._visit(url, member), member.clientURLs)
        return min(visits, key=lambda one: (one.contact.status is None, one.source is None), default=None)

    def _visit(self, url: str, member: pb.Member) -> _Visit:
        """Connect to an advertised URL. It receives the token only if that is safe."""
        given_urls = [visit.contact.url for visit in self._given]
        try:
            source = self._open(url)
        except BadEndpoint:
            return _wrong_url(hide_in_setting(url), "it is not valid")
        visit = next((one for one in self._given if one.contact.url == source.url), None)
        if visit is None:
            if is_local(source.url) and not any(map(is_local, given_urls)):
                return _wrong_url(source.url, "it is local to the member's machine")
            visit = _connect(source)
            if visit.source is not None and self._token:
                self._send_token(visit, member, given_urls)
        if visit.contact.member_id not in (0, member.ID):
            return _wrong_url(source.url, f"member {visit.contact.member_id:x} responds there")
        return visit

    def _send_token(self, visit: _Visit, member: pb.Member, given_urls: list[str]) -> None:
        assert visit.source is not None
        if not may_receive_token(visit.contact.url, given_urls):
            visit.contact = replace(visit.contact, refusal=WITHHELD)
            return
        if visit.contact.status is None:  # the metrics tell without a login which member this is
            visit.contact = visit.source.with_details(visit.contact)
        if visit.contact.member_id in (0, member.ID):
            visit.token = self._token
            visit.ask_status()

    def _inspect_peer_ports(self, member: pb.Member) -> dict[str, Port | None]:
        """Read the certificates of a member's peer ports. Nothing of the client is shown to them."""

        def inspect(url: str) -> Port | None:
            try:
                return self._access.port_without_certificate(url)
            except BadEndpoint:
                return None

        urls = [url for url in member.peerURLs if member.clientURLs and url.startswith(("https:", "unixs:"))]
        return dict(zip(urls, threads.map_at_once(inspect, urls), strict=True))

    def _hash(self, visits: list[_Visit]) -> dict[_Visit, Hash | str]:
        """Hash the keys of the voters at a revision that all have. A compaction needs a second attempt."""
        if self._access.hash_timeout_s is None:
            return {}
        missing = dict.fromkeys((one for one in visits if not one.contact.status), "it has sent no status")
        voters = [one for one in visits if one.contact.status and not one.contact.status.isLearner]
        hashes = _hash_at_common_revision(voters)
        if len({(one.revision, one.compact_revision) for one in hashes if isinstance(one, Hash)}) > 1:
            threads.map_at_once(_Visit.ask_status, voters)
            hashes = _hash_at_common_revision(voters)
        return {**missing, **dict(zip(voters, hashes, strict=True))}


def _connect(source: Source) -> _Visit:
    contact = source.connect()
    return _Visit(None if contact.failure else source, contact)


def _fetch_token(settings: Settings) -> str:
    """Return the given token, or that of the user; an empty one without either. Raises EtcdError."""
    with closing(SyncTransport(settings)) as transport:
        caller = Caller(settings, transport)
        return run_sync(caller.token(caller.deadline(settings.timeout)))


def _wrong_url(url: str, detail: str) -> _Visit:
    return _Visit(None, Contact(url=url, failure=Failure(Cause.WRONG_URL, detail)))


def _of_first_cluster(visits: list[_Visit]) -> list[_Visit]:
    ids = {one: one.contact.status.header.cluster_id for one in visits if one.contact.status}
    first = next(iter(ids.values()), 0)
    return [visit for visit in visits if ids.get(visit, first) == first]


def _list_members(connected: list[_Visit]) -> tuple[Sequence[pb.Member], str]:
    """Return the list of the voter that has applied most, or why there is none. This needs no quorum."""
    voters = [(one, status) for one in connected if (status := one.contact.status) and not status.isLearner]
    if not voters:
        refusals = (one.contact.refusal or "learners do not send it" for one in connected)
        return (), next(refusals, "there is no connection")
    visit, status = max(voters, key=lambda pair: pair[1].raftAppliedIndex)
    assert visit.source is not None
    try:
        members = visit.source.call(rpcs.MEMBER_LIST, pb.MemberListRequest(), visit.token).members
    except EtcdError as error:
        return (), _error_text(error)
    if all(status.header.member_id != member.ID for member in members):
        return (), "the endpoint is a proxy, or its member was removed"
    return members, ""


def _hash_at_common_revision(voters: list[_Visit]) -> list[Hash | str]:
    revisions = {visit.contact.status.header.revision for visit in voters if visit.contact.status}
    revision = min(revisions, default=0)

    def fetch(visit: _Visit, wanted: int = revision) -> Hash | str:
        assert visit.source is not None
        try:
            response = visit.source.call(rpcs.HASH_KV, pb.HashKVRequest(revision=wanted), visit.token)
        except EtcdError as error:
            # etcd 3.5 hashes the revision of its last compaction only as the current one.
            return fetch(visit, 0) if wanted and "compacted" in error.text else _error_text(error)
        return Hash(wanted or response.header.revision, response.compact_revision, response.hash)

    return threads.map_at_once(fetch, voters)


def _member(
    listed: pb.Member, visit: _Visit | None, ports: dict[str, Port | None], hashes: dict[_Visit, Hash | str]
) -> Member:
    return Member(
        id=listed.ID,
        name=listed.name,
        is_learner=listed.isLearner,
        peer_urls=tuple(listed.peerURLs),
        client_urls=tuple(listed.clientURLs),
        contact=None if visit is None else visit.contact,
        peer_ports=ports,
        hash=None if visit is None else hashes.get(visit),
    )


def _responding_members(visits: list[_Visit], hashes: dict[_Visit, Hash | str]) -> list[Member]:
    """Return the members that have responded. Used if none has provided the list of all members."""
    by_id = {visit.contact.member_id: visit for visit in visits if visit.contact.member_id}
    return [
        Member(
            id=member_id,
            is_learner=visit.contact.status is not None and visit.contact.status.isLearner,
            contact=visit.contact,
            hash=hashes.get(visit),
        )
        for member_id, visit in by_id.items()
    ]


def _error_text(error: EtcdError) -> str:
    return NO_RESPONSE if isinstance(error, DeadlineExceeded) else error.text

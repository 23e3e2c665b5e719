"""Collects observations of a cluster in a fixed number of steps, each querying all members in parallel.

Doctor runs when members may be down, and each of those costs a timeout. In parallel steps, these timeouts do
not add up with the number of members.

The user names the *given* endpoints. The other members are found through the URLs that they *advertise* in
the member list. Such a URL may be wrong or unprotected, so it never gets the password, and gets the token
only after a check.
"""

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from typing import Final

from etcdpy.client.errors import (
    TEXT_INVALID_TOKEN,
    TEXT_OLD_AUTH_REVISION,
    TEXT_USER_EMPTY,
    AuthFailed,
    DeadlineExceeded,
    EtcdError,
    Unavailable,
)
from etcdpy.client.settings import BadEndpoint
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.foundation import threads
from etcdpy.foundation.deployment import own_deployment_label
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.operations.doctor.accounts import read_accounts
from etcdpy.operations.doctor.causes import Failure, FailureCause
from etcdpy.operations.doctor.certificates import certificates_in
from etcdpy.operations.doctor.hidden_dials import add_hidden_dials
from etcdpy.operations.doctor.observations import Contact, Observations, SeenMember
from etcdpy.operations.doctor.peer_ports import ask_peer_port, is_at_other_server
from etcdpy.operations.doctor.sockets import unix_s
from etcdpy.operations.doctor.sources import AUTH_ERRORS, RemoteSource
from etcdpy.operations.doctor.urls import WITHHELD, is_local, may_receive_token
from etcdpy.operations.doctor.visits import Visit, error_text, hash_all, hash_if_cheap
from etcdpy.server.report.container import has_container_network
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.operations.doctor.observations import Accounts, Hash, TlsPort
lazy from etcdpy.operations.doctor.sockets import Dialer
lazy from etcdpy.operations.doctor.sources import Access, Source
lazy from etcdpy.proto import rpc_pb2 as pb

# Members can disagree for a moment in a healthy cluster, for example while one reconnects. So they are
# examined again after this delay. Members retry a failed dial every 100 ms.
SETTLE_S: Final = 0.5


def gather(access: Access, local: Source | None = None) -> Observations:
    """Examine the cluster at the endpoints of `access`, or the cluster of the in-process member `local`."""
    with ExitStack() as stack:
        return _Examination(access, stack).run(local)


class _Examination:
    """One examination of a cluster. Its connections are closed by `stack`."""

    def __init__(self, access: Access, stack: ExitStack) -> None:
        self._access = access
        self._stack = stack
        self._given: list[Visit] = []
        self._own: list[Visit] = []  # given and discovered endpoints of the examined cluster
        self._found: dict[int, Visit | None] = {}
        """By member id, for each member of any list received. None if it advertises no client URL."""
        self._accounts: dict[Visit, Accounts | str] = {}
        self._cluster_id = 0
        self._token = ""

    def run(self, local: Source | None) -> Observations:
        sources = [local] if local else [self._open(endpoint) for endpoint in self._access.settings.endpoints]
        self._given = threads.map_at_once(_connect, {source.url: source for source in sources}.values())
        connected = [visit for visit in self._given if visit.source is not None]
        shown = threads.map_at_once(lambda visit: visit.source and visit.source.is_auth_enabled(), connected)
        needs_login = True in shown or any(visit.contact.refusal in AUTH_ERRORS for visit in connected)
        login_failure = self._log_in(connected) if needs_login else None
        self._own = _of_main_cluster(connected)
        self._token = next((visit.token for visit in self._own if visit.contact.status), self._token)
        self._cluster_id = next(
            (s.header.cluster_id for visit in self._own if (s := visit.contact.status)), 0
        )
        problem = _list_members(self._own)
        listed = _best_list(self._own)
        peer_ports = threads.start(self._inspect_all_peer_ports, listed)
        committed = self._examine(listed)
        if not _is_consistent(self._own):
            time.sleep(SETTLE_S)
            threads.map_at_once(Visit.examine_again, self._own)
        reports = [metrics for visit in self._own if (metrics := visit.contact.metrics) and metrics.listed]
        if reports and not listed:
            newest = max(reports, key=lambda metrics: metrics.log_end)
            listed = newest.listed
            self._cluster_id = newest.cluster_id
            problem = ""
        if listed:  # a discovered member may have a newer list, for example without a removed member
            listed = _best_list(self._own) or listed
            self._examine(listed)
        add_hidden_dials(self._own)
        if any(
            (clock := visit.contact.clock) and not clock.least_s <= 0 <= clock.most_s for visit in self._own
        ):
            threads.map_at_once(Visit.measure_clock, self._own)
        present = [visit for member in listed if (visit := self._found[member.ID])] or self._own
        if self._access.hash_timeout_s is None or self._access.hashes_only_if_cheap:
            hashes, hash_problem = hash_if_cheap(present, is_allowed=self._access.hashes_only_if_cheap)
        else:
            hashes = hash_all(present)
            hash_problem = ""
        # Revisions can be compared only between members at the same applied index. Each test write adds an
        # entry to the log and so moves those indexes, which is why the writes come last.
        if self._access.tries_writes:
            threads.map_at_once(Visit.try_write, present)
        if self._access.hash_timeout_s is not None and not self._access.hashes_only_if_cheap:
            self._accounts = read_accounts(present, self._access.hash_timeout_s)
        members = threads.map_at_once(
            lambda member: self._member(member, peer_ports.result().get(member.ID, {}), hashes), listed
        ) or _responding_members(present, hashes)
        tls = self._access.settings.tls
        return Observations(
            now=unix_s(),
            endpoints=tuple(visit.contact for visit in self._given),
            members=tuple(
                sorted(
                    members, key=lambda member: (not member.name, len(member.name), member.name, member.id)
                )
            ),
            cluster_id=self._cluster_id,
            member_list_problem=problem,
            hash_problem=hash_problem,
            committed_before=committed,
            is_auth_enabled=True if needs_login else False if False in shown else None,
            login_failure=login_failure,
            client_certificates=certificates_in(tls.cert, tls.ca) if tls and not local else (),
            has_container_network=has_container_network(),
            deployment=own_deployment_label(),
        )

    def _examine(self, listed: Sequence[pb.Member]) -> int:
        """Find and examine newly listed members. Return the highest commit index seen beforehand."""
        new = [member for member in listed if member.ID not in self._found]
        self._found.update(
            zip((member.ID for member in new), threads.map_at_once(self._find, new), strict=True)
        )
        self._own = list(dict.fromkeys([*self._own, *filter(None, self._found.values())]))
        committed = max(
            (visit.contact.status.raftIndex for visit in self._own if visit.contact.status), default=0
        )
        threads.map_at_once(Visit.examine, [visit for visit in self._own if not visit.is_examined])
        return committed

    def _open(self, endpoint: str) -> Source:
        return self._stack.enter_context(closing(RemoteSource(endpoint, self._access)))

    def _log_in(self, connected: list[Visit]) -> Failure | None:
        """Log in, and fetch the statuses with the token. The password is sent only to the given endpoints."""
        settings = replace(self._access.settings, endpoints=tuple(visit.contact.url for visit in connected))
        try:
            self._token = _fetch_token(settings)
        except AuthFailed:
            return Failure(FailureCause.LOGIN_REFUSED, "wrong name or password")
        except (DeadlineExceeded, Unavailable) as error:
            for visit in connected:
                visit.contact = replace(visit.contact, refusal=f"the login failed: {error_text(error)}")
            return None
        except EtcdError as error:
            return Failure(FailureCause.LOGIN_REFUSED, error.text)
        if not (self._token.isascii() and self._token.isprintable()):
            return Failure(
                FailureCause.LOGIN_REFUSED, "the token has a line break or another invalid character"
            )
        for visit in connected:
            visit.token = self._token
        threads.map_at_once(Visit.ask_status, connected)
        threads.map_at_once(self._log_in_alone, connected)
        refusals = {visit.contact.refusal for visit in connected}
        if refusals <= {TEXT_INVALID_TOKEN, TEXT_OLD_AUTH_REVISION}:
            return Failure(FailureCause.LOGIN_REFUSED, "the token is not valid")
        return Failure(FailureCause.LOGIN_REQUIRED) if refusals == {TEXT_USER_EMPTY} else None

    def _log_in_alone(self, visit: Visit) -> None:
        """Log in separately at an endpoint that has refused the shared token.

        In a split cluster, the token from one side is unknown on the other. Doctor has to examine both.
        """
        if visit.contact.refusal in (TEXT_INVALID_TOKEN, TEXT_OLD_AUTH_REVISION):
            with suppress(EtcdError):  # the report has the refusal
                visit.token = _fetch_token(replace(self._access.settings, endpoints=(visit.contact.url,)))
                visit.ask_status()

    def _find(self, member: pb.Member) -> Visit | None:
        """Return a member's `Visit`, using a given endpoint if possible, else its best advertised URL."""
        for visit in self._own:
            if visit.contact.member_id == member.ID:
                return visit
        visits = threads.map_at_once(lambda url: self._visit(url, member), member.clientURLs)
        return min(
            visits,
            key=lambda candidate: (candidate.contact.status is None, candidate.source is None),
            default=None,
        )

    def _visit(self, url: str, member: pb.Member) -> Visit:
        """Connect to an advertised URL, and send the token only if that is safe."""
        given_urls = [visit.contact.url for visit in self._given]
        try:
            source = self._open(url)
        except BadEndpoint:
            return _wrong_url(hide_in_setting(url), "it is not valid")
        visit = next((candidate for candidate in self._given if candidate.contact.url == source.url), None)
        if visit is None:
            if is_local(source.url) and not any(map(is_local, given_urls)):
                return _wrong_url(source.url, "it is local to the member's machine")
            visit = _connect(source)
            if visit.source is not None and self._token:
                self._send_token(visit, member, given_urls)
        if (status := visit.contact.status) and status.header.cluster_id != self._cluster_id:
            other = status.header.cluster_id
            return _wrong_url(source.url, f"a member of cluster {other:x} responds there", other)
        if visit.contact.member_id not in (0, member.ID):
            return _wrong_url(source.url, f"member {visit.contact.member_id:x} responds there")
        return visit

    def _send_token(self, visit: Visit, member: pb.Member, given_urls: list[str]) -> None:
        assert visit.source is not None
        if not may_receive_token(visit.contact.url, given_urls):
            visit.contact = replace(visit.contact, refusal=WITHHELD)
            return
        if visit.contact.status is None:  # the metrics identify the member without a login
            visit.contact = visit.source.with_details(visit.contact)
        if visit.contact.member_id in (0, member.ID):
            visit.token = self._token
            visit.ask_status()

    def _member(
        self, listed: pb.Member, ports: dict[str, TlsPort | None], hashes: dict[Visit, Hash | str]
    ) -> SeenMember:
        visit = self._found[listed.ID]
        is_silent = visit is None or visit.contact.failure is not None
        metrics = None if visit is None else visit.contact.metrics
        dialers = self._peer_dialers(listed)
        return SeenMember(
            id=listed.ID,
            name=listed.name,
            is_learner=listed.isLearner,
            peer_urls=tuple(listed.peerURLs),
            client_urls=tuple(listed.clientURLs),
            contact=None if visit is None else visit.contact,
            peer_ports=ports,
            peer_answer=ask_peer_port(dialers) if is_silent else None,
            has_foreign_peer_url=is_at_other_server(dialers, metrics, self._cluster_id),
            hash=None if visit is None else hashes.get(visit),
            accounts=None if visit is None else self._accounts.get(visit),
        )

    def _peer_dialers(self, member: pb.Member) -> list[Dialer]:
        """Return a dialer for each valid peer URL that can be reached from here.

        A loopback URL of a remote member would lead to this machine instead, so it is left out.
        """
        is_here = any(is_local(visit.contact.url) for visit in self._given)
        dialers = []
        for url in member.peerURLs:
            with suppress(BadEndpoint):
                dialers += [self._access.dialer(url)] if is_here or not is_local(url) else []
        return dialers

    def _inspect_all_peer_ports(self, listed: Sequence[pb.Member]) -> dict[int, dict[str, TlsPort | None]]:
        ports = threads.map_at_once(self._inspect_peer_ports, listed)
        return {member.ID: member_ports for member, member_ports in zip(listed, ports, strict=True)}

    def _inspect_peer_ports(self, member: pb.Member) -> dict[str, TlsPort | None]:
        """Read the certificates of a member's peer ports, without presenting the client's certificate."""

        def inspect(url: str) -> TlsPort | None:
            try:
                return self._access.port_without_certificate(url)
            except BadEndpoint:
                return None

        urls = [url for url in member.peerURLs if member.clientURLs and url.startswith(("https:", "unixs:"))]
        return dict(zip(urls, threads.map_at_once(inspect, urls), strict=True))


def _connect(source: Source) -> Visit:
    contact = source.connect()
    return Visit(None if contact.failure else source, contact)


def _fetch_token(settings: Settings) -> str:
    """Return the configured token, or log in as the configured user; "" without either. Raises EtcdError."""
    with closing(SyncTransport(settings)) as transport:
        caller = Caller(settings, transport)
        return run_sync(caller.token(caller.deadline(settings.timeout)))


def _wrong_url(url: str, detail: str, other_cluster_id: int = 0) -> Visit:
    failure = Failure(FailureCause.WRONG_URL, detail)
    return Visit(None, Contact(url=url, failure=failure, other_cluster_id=other_cluster_id))


def _of_main_cluster(visits: list[Visit]) -> list[Visit]:
    """Return the visits to the cluster that has the most endpoints. On a tie, the first cluster wins.

    The given endpoints may belong to different clusters by mistake, and only one cluster is examined.
    """
    ids = {visit: visit.contact.status.header.cluster_id for visit in visits if visit.contact.status}
    main = max(ids.values(), key=list(ids.values()).count, default=0)
    return [visit for visit in visits if ids.get(visit, main) == main]


def _list_members(connected: list[Visit]) -> str:
    """Fetch the member list from each voter, or else from read replicas. Return the reason if all fail."""
    voters = [visit for visit in connected if visit.contact.status and not visit.contact.status.isLearner]
    asked = voters or [visit for visit in connected if visit.contact.status]
    if not asked:
        return next((visit.contact.refusal for visit in connected), "there is no connection")
    problems = threads.map_at_once(Visit.list_members, asked)
    return problems[0] if all(problems) else ""


def _best_list(visits: list[Visit]) -> tuple[pb.Member, ...]:
    """Return the member list that most members confirmed, or else the list with the highest applied index.

    A member that lags or is cut off has an outdated list. A list is *confirmed* if its member has completed a
    linearizable read.
    """
    contacts = [visit.contact for visit in visits if visit.contact.lists_itself]
    views = [contact.view for contact in contacts if contact.is_confirmed]

    def rank(contact: Contact) -> tuple[int, int, int]:
        assert contact.status is not None
        votes = views.count(contact.view) if contact.is_confirmed else 0
        return votes, len(contact.listed) if votes else 0, contact.status.raftAppliedIndex

    return max((contact for contact in contacts if contact.status), key=rank, default=Contact(url="")).listed


def _is_consistent(visits: list[Visit]) -> bool:
    """Return whether all members that confirmed a read have the same view and are connected to each other."""
    confirmed = [visit.contact for visit in visits if visit.contact.is_confirmed]
    ids = {contact.member_id for contact in confirmed}
    return len({contact.view for contact in confirmed}) <= 1 and all(
        ids <= {contact.member_id, *contact.metrics.connected_peers}
        for contact in confirmed
        if contact.metrics
    )


def _responding_members(visits: list[Visit], hashes: dict[Visit, Hash | str]) -> list[SeenMember]:
    """Return the members that responded. This is the fallback when no member list is available."""
    by_id = {visit.contact.member_id: visit for visit in visits if visit.contact.member_id}
    return [
        SeenMember(
            id=member_id,
            is_learner=visit.contact.is_learner,
            contact=visit.contact,
            hash=hashes.get(visit),
        )
        for member_id, visit in by_id.items()
    ]

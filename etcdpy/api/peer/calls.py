"""HTTP client for everything that is sent to other members, except Raft messages.

`peer.leader_requests` defines the requests to the leader, and decides which responses cause a retry.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from dataclasses import replace
from functools import partial

from google.protobuf.message import DecodeError

from etcdpy.api.peer.headers import HISTORY_ID_MISMATCH, identity_headers
from etcdpy.api.peer.leader_requests import LeaderRequests, parse_hash, serve_request
from etcdpy.net.tasks import Tasks, cancel_all
from etcdpy.server.interfaces.comparison_messages import COMPARE_PATH, Answer, Question
from etcdpy.server.interfaces.damage import DAMAGE_PATH, REPAIR_PATH, Health
from etcdpy.server.interfaces.peers import PeerHash, PeerHealth
from etcdpy.server.interfaces.space_report import SPACE_PATH, SpaceReport
from etcdpy.state.cluster.member import MalformedMember, MemberRecord
from etcdpy.state.cluster.version import BadVersion, Version
lazy from etcdpy.api.peer.forwarded_calls import Post
lazy from etcdpy.api.peer.local_member import LocalMember
lazy from etcdpy.net.http1.client import ClientResponse, HttpClient
lazy from etcdpy.server.member.member import Member

VERSION_TIMEOUT_S = 2.0
SPACE_TIMEOUT_S = 2.0
REPAIR_TIMEOUT_S = 2.0
MARK_TIMEOUT_S = 2.0
METRICS_BYTES_MAX = 16 << 20
# Hashing a large store is slow.
HASH_TIMEOUT_S = 60.0
SUMS_TIMEOUT_S = 120.0
# The gRPC message size limit, because a LeaseTimeToLive response may list every key in the store.
LEADER_RESPONSE_BYTES_MAX = 2**31 - 1


class PeerCalls(LeaderRequests):
    """Implements `server.interfaces.peers.PeerRequests` over HTTP."""

    def __init__(self, member: Member, client: HttpClient, local_member: LocalMember) -> None:
        super().__init__(member, self)
        self._client = client
        self._local_member = local_member
        self._loop = asyncio.get_running_loop()
        self._tasks = Tasks()
        self._is_stopped = False

    @property
    def _headers(self) -> dict[str, str]:
        return identity_headers(self._member.cluster_id, self._member.history_id.lineage)

    # Implements `LeaderLink`.

    def post[T](
        self,
        member_id: int,
        request: Post,
        parse: Callable[[int, bytes], T | None],
        timeout_s: float,
        done: Callable[[T | None], None],
    ) -> Callable[[], object]:

        async def send() -> None:
            if member_id == self._local_member.member_id:  # we became leader after the request was queued
                done(await self._serve_here(request, parse, timeout_s))
                return
            leader = self._member.state.membership.get(member_id)
            headers = {**self._headers, "Authorization": request.token} if request.token else self._headers
            urls = () if leader is None else leader.peer_urls
            ask = partial(
                self._client.request,
                "POST",
                path=request.path,
                body=request.data,
                headers=headers,
                seconds=timeout_s,
                bytes_max=LEADER_RESPONSE_BYTES_MAX,
            )
            done(await try_urls(self._client, urls, ask, parse))

        return self._tasks.start(self._loop, send()).cancel

    async def _serve_here[T](
        self, request: Post, parse: Callable[[int, bytes], T | None], timeout_s: float
    ) -> T | None:
        responses: asyncio.Queue[tuple[int, bytes]] = asyncio.Queue()
        serve_request(self._local_member, request, lambda status, body: responses.put_nowait((status, body)))
        try:
            async with asyncio.timeout(timeout_s):
                return parse(*await responses.get())
        except TimeoutError:
            return None

    def spare_connections(self, member_id: int) -> int:
        leader = self._member.state.membership.get(member_id)
        return 0 if leader is None else sum(map(self._client.spare_connections, leader.peer_urls))

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay, unless `stop` has been called by then."""
        if delay_s:
            self._loop.call_later(delay_s, self._run, callback)
        else:
            self._loop.call_soon(self._run, callback)

    def _run(self, callback: Callable[[], None]) -> None:
        if not self._is_stopped:
            callback()

    # Requests to all other members.

    def fetch_versions(self, done: Callable[[Mapping[int, Version | None]], None]) -> None:
        """Request /version from each other member."""
        self._tasks.start(self._loop, self._collect(lambda peer: self._fetch_version(peer.peer_urls), done))

    def fetch_hashes(
        self,
        revision: int,
        done: Callable[[Mapping[int, PeerHash | None]], None],
        member_ids: Collection[int] | None = None,
    ) -> None:
        """Request /members/hashkv from each other member, or from some of them."""
        self._tasks.start(
            self._loop,
            self._collect(lambda peer: self._fetch_hash(peer.peer_urls, revision), done, member_ids),
        )

    def compare(self, member_id: int, question: Question, done: Callable[[Answer | None], None]) -> None:
        """Post to /etcdpy/compare."""
        ask = partial(
            self._client.request,
            "POST",
            path=COMPARE_PATH,
            body=question.encode(),
            headers=self._headers,
            seconds=MARK_TIMEOUT_S if question.span is None else SUMS_TIMEOUT_S,
        )

        async def fetch(peer: MemberRecord) -> Answer | None:
            answer = await try_urls(self._client, peer.peer_urls, ask, Answer.from_response)
            # Another member may listen at this URL by now.
            return None if answer and answer.report and answer.report.member_id != member_id else answer

        self._tasks.start(
            self._loop, self._collect(fetch, lambda answers: done(answers.get(member_id)), [member_id])
        )

    def fetch_space(
        self, done: Callable[[Mapping[int, SpaceReport | None]], None], *, needs_size: bool
    ) -> None:
        """Request /etcdpy/space from each peer. With `needs_size`, fall back to /metrics for the size."""
        self._tasks.start(self._loop, self._collect(lambda peer: self._fetch_space(peer, needs_size), done))

    def fetch_health(self, index: int, done: Callable[[Mapping[int, PeerHealth | None]], None]) -> None:
        """Request /etcdpy/damage from each peer."""
        ask = self._repair_request("GET", DAMAGE_PATH, index)
        self._tasks.start(
            self._loop,
            self._collect(lambda peer: try_urls(self._client, peer.peer_urls, ask, _parse_health), done),
        )

    def request_database(self, member_id: int, index: int, refused: Callable[[], None]) -> None:
        """Post to /etcdpy/repair. The caller repeats the request until the database arrives."""
        source = self._member.state.membership.get(member_id)
        ask = self._repair_request("POST", REPAIR_PATH, index)

        async def request(urls: tuple[str, ...]) -> None:
            if await try_urls(self._client, urls, ask, lambda status, _: status) not in (204, None):
                self._member.run(refused)

        if source is not None:
            self._tasks.start(self._loop, request(self._with_urls(source).peer_urls))

    def _repair_request(
        self, method: str, path: str, index: int
    ) -> Callable[[str], Awaitable[ClientResponse]]:
        body = f"{self._member.member_id} {index}".encode()
        return partial(
            self._client.request,
            method,
            path=path,
            body=body,
            headers=self._headers,
            seconds=REPAIR_TIMEOUT_S,
        )

    async def _collect[T](
        self,
        fetch: Callable[[MemberRecord], Coroutine[object, object, T | None]],
        done: Callable[[Mapping[int, T | None]], None],
        member_ids: Collection[int] | None = None,
    ) -> None:
        """Call `fetch` for all or some other members, then pass the results to `done`, keyed by member id."""
        members = self._member.state.membership.members
        members = [member for member in members if member_ids is None or member.id in member_ids]
        others = [self._with_urls(member) for member in members if member.id != self._member.member_id]
        results = await asyncio.gather(*(fetch(member) for member in others))
        by_id = {member.id: result for member, result in zip(others, results, strict=True)}
        self._member.run(lambda: done(by_id))

    def _with_urls(self, peer: MemberRecord) -> MemberRecord:
        if peer.peer_urls:
            return peer
        return replace(peer, peer_urls=self._local_member.reported_urls.get(peer.id, ()))

    async def _fetch_version(self, urls: tuple[str, ...]) -> Version | None:
        versions = await fetch_version_fields(self._client, urls, self._headers)
        return None if versions is None else parse_version(versions.get("etcdserver"))

    async def _fetch_hash(self, urls: tuple[str, ...], revision: int) -> PeerHash | None:
        body = json.dumps({"revision": revision}).encode()
        get = partial(self._client.request, "GET", headers=self._headers, seconds=HASH_TIMEOUT_S)
        ask = partial(get, path="/members/hashkv", body=body)
        return await try_urls(self._client, urls, ask, lambda status, answer: parse_hash(answer))

    async def _fetch_space(self, peer: MemberRecord, needs_size: bool) -> SpaceReport | None:
        get = partial(self._client.request, "GET", seconds=SPACE_TIMEOUT_S)
        ask = partial(get, path=SPACE_PATH, headers=self._headers)
        report = await try_urls(self._client, peer.peer_urls, ask, SpaceReport.from_response)
        if report is None or report.size_bytes is not None or not needs_size:
            return report
        ask = partial(get, path="/metrics", bytes_max=METRICS_BYTES_MAX)
        return await try_urls(self._client, peer.client_urls, ask, SpaceReport.from_metrics) or report

    async def stop(self) -> None:
        """Cancel all pending requests."""
        self._is_stopped = True
        await cancel_all(self._tasks)


def _parse_health(status: int, body: bytes) -> PeerHealth | None:
    if status == 404:
        return PeerHealth(Health.UNKNOWN)
    name, _, stall_s = body.decode().partition(" ")
    if status != 200 or name not in Health.__members__:
        return None
    return PeerHealth(Health[name], float(stall_s) if stall_s else None)


async def try_urls[T](
    client: HttpClient,
    urls: tuple[str, ...],
    ask: Callable[[str], Awaitable[ClientResponse]],
    parse: Callable[[int, bytes], T | None],
) -> T | None:
    """Send a request to a member's URLs in turn. Return the first response that `parse` accepts, or None.

    URLs whose last request failed are tried last, so that a dead one does not delay every request. A member
    with a different history id is treated as unreachable.
    """
    for url in sorted(urls, key=client.has_failed):
        try:
            answer = await ask(url)
            if answer.status == 412 and answer.text == HISTORY_ID_MISMATCH:
                continue
            parsed = parse(answer.status, answer.body)
        except OSError, ValueError, DecodeError, MalformedMember:
            continue
        if parsed is not None:
            return parsed
    return None


async def fetch_version_fields(
    client: HttpClient, urls: tuple[str, ...], headers: Mapping[str, str] | None = None
) -> Mapping[str, object] | None:
    """Request /version from each URL in turn. Return the first JSON object received, or None."""

    def parse(status: int, body: bytes) -> Mapping[str, object] | None:
        parsed = json.loads(body)
        return parsed if isinstance(parsed, dict) else None

    ask = partial(client.request, "GET", path="/version", headers=headers, seconds=VERSION_TIMEOUT_S)
    return await try_urls(client, urls, ask, parse)


def parse_version(text: object) -> Version | None:
    """Parse a version from a JSON value. Return None if it is invalid."""
    try:
        return Version.parse(text) if isinstance(text, str) else None
    except BadVersion:
        return None

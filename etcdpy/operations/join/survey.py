"""Collects what a member without data can observe of its cluster, without changing anything.

Members are discovered through the client URLs of `--join` and the peer URLs of `--initial-cluster`. Their
health is checked on the peer ports, which respond even without a quorum. The check is GET /downgrade/enabled,
because every release of etcd and etcdpy performs a linearizable read for it.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

from etcdpy.api.peer.calls import try_urls
from etcdpy.api.peer.initial_cluster import fetch_members
from etcdpy.net.name_lookups import find_addresses
from etcdpy.net.tasks import cancel_all
from etcdpy.operations.join.addresses import is_elsewhere, means_own_machine
from etcdpy.operations.join.cluster_api import (
    ClusterApi,
    Listing,
    describe_denial,
    describe_failures,
    is_denial,
)
from etcdpy.operations.join.decision import Applicant, MemberList, Seen
from etcdpy.operations.join.waiting_port import EMPTY_URLS, WaitingPort
from etcdpy.state.cluster.founding import FOUNDING_PATH, FoundingReport, Stage
from etcdpy.state.cluster.urls import Url, valid_urls
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.state.cluster import MemberRecord

type Urls = tuple[str, ...]

PEER_TIMEOUT_S = 2.0


class _Answer(NamedTuple):
    """The responses of one peer port. `is_healthy` means that `view` was read after a linearizable read."""

    report: FoundingReport | None = None
    view: MemberList | None = None
    is_healthy: bool = False
    replaced_ids: frozenset[int] = frozenset()


class Survey:
    """Queries the cluster's members each time `look` is called.

    Args:
        listed: the peer URLs in `--initial-cluster`, grouped by member and excluding this member.

    Attributes:
        listings: the result of calling MemberList on each client URL, from the latest `look`.
    """

    def __init__(
        self,
        applicant: Applicant,
        listed: Sequence[Urls],
        api: ClusterApi,
        http: HttpClient,
        port: WaitingPort,
    ) -> None:
        self._applicant = applicant
        self._listed = listed
        self._api = api
        self._http = http
        self._port = port
        self._known: list[MemberRecord] = []
        self.listings: list[Listing] = []

    async def look(self) -> Seen:
        """Query all known members and return the results."""
        has_listened = self._port.has_listened
        # Repeat until no new members are discovered. Members that were not queried would appear to be down.
        while True:
            asked = self._known
            seen = await self._ask_all(asked, has_listened)
            views = [*(seen.confirmed.values() or seen.views)]
            # Only the voters of another cluster can tell whether it serves, and which ones it has replaced.
            cluster_ids = {view.cluster_id for view in views}
            joined = filter(None, (found.view for found in self.listings if found.url in self._api.join_urls))
            views += [view for view in joined if view.cluster_id not in cluster_ids]
            self._known = list({member: None for view in views for member in view.members}) or asked
            if set(self._known) <= set(asked):
                return seen

    async def _ask_all(self, known: Sequence[MemberRecord], has_listened: bool) -> Seen:
        own_urls = set(self._applicant.peer_urls)
        voters = [
            member for member in known if not member.is_learner and own_urls.isdisjoint(member.peer_urls)
        ]
        peers = list(dict.fromkeys([*self._listed, *(voter.peer_urls for voter in voters)]))
        learners = [member for member in known if member.is_learner and own_urls.isdisjoint(member.peer_urls)]
        (self.listings, answers), taken, of_learners = await asyncio.gather(
            self._ask_ports([*self._api.join_urls, *self._api.usable_urls(known)], peers),
            asyncio.gather(*map(self._is_taken, self._applicant.peer_urls)),
            asyncio.gather(*(self._fetch_report(learner.peer_urls) for learner in learners)),
        )
        by_urls = dict(zip(peers, answers, strict=True))
        founders = () if self._applicant.founding is None else self._applicant.founding.others
        answered = {member.id: by_urls[member.peer_urls] for member in (*founders, *voters)}
        reports = {id_: answer.report for id_, answer in answered.items() if answer.report is not None}
        joined = [listing for listing in self.listings if listing.url in self._api.join_urls]
        views = self._eligible_views(joined, by_urls)
        occupied = [url for url, is_taken in zip(self._applicant.peer_urls, taken, strict=True) if is_taken]
        occupied += self._running_at([member for member in known if set(member.peer_urls) == own_urls])
        denial = next((listing.error for listing in joined if is_denial(listing.error)), None)
        space = await self._api.read_space(self.listings)
        remote_url = await self._find_remote_url(voters)
        return Seen(
            reports=reports,
            views=tuple(views),
            answering=frozenset(listing.member_id for listing in self.listings),
            confirmed=_confirmed_views(voters, by_urls, {view.cluster_id for view in views}),
            foreign_urls=await self._find_foreign_urls(reports),
            dials=self._port.recent_dials(),
            earlier_call=self._port.earlier_call,
            has_listened=has_listened,
            occupied_url=occupied[0] if occupied else "",
            failure=describe_failures(joined) if denial is None else describe_denial(denial),
            is_denied=denial is not None,
            space=space,
            remote_url=remote_url,
            learner_limits={
                report.member_id: report.learners_max
                for report in (*reports.values(), *of_learners)
                if report is not None and report.learners_max is not None
            },
        )

    def _eligible_views(self, joined: Iterable[Listing], answers: Mapping[Urls, _Answer]) -> list[MemberList]:
        """Return the member lists of the clusters that this member might join.

        After a recovery, the flags still name the old members, and some may be running. Their lists count
        only if their cluster serves at a URL of `--join`, because the operator must then choose.
        """
        replaced = {cluster_id for answer in answers.values() for cluster_id in answer.replaced_ids}
        ids = {urls: answer.view.cluster_id for urls, answer in answers.items() if answer.view}
        served = {urls: cluster_id for urls, cluster_id in ids.items() if answers[urls].is_healthy}
        serving = set(served.values())
        views = [listing.view for listing in joined if listing.view]
        # `recover --skip-peer-check` names no old cluster. But its member serves at a URL of the old list.
        stale = {view.cluster_id for view in views if any(old.peer_urls in served for old in view.members)}
        views = [view for view in views if view.cluster_id not in (replaced | stale) - serving]
        listed = filter(None, (answers[urls].view for urls in self._listed))
        views += [view for view in listed if view.cluster_id not in replaced]
        if not (chosen := self._applicant.cluster_id):
            return views
        heirs = {cluster_id for urls, cluster_id in ids.items() if chosen in answers[urls].replaced_ids}
        wanted = heirs if heirs and chosen not in serving else {chosen}
        return [view for view in views if view.cluster_id in wanted]

    async def _ask_ports(self, urls: Sequence[Url], peers: list[Urls]) -> tuple[list[Listing], list[_Answer]]:
        """Query client URLs and peer ports in parallel.

        A founder accepts connections before its first quorum, but answers none, and may be waiting for this
        member. So its client URLs are given up as soon as its peer port reports that stage.
        """
        lists = {url: asyncio.create_task(self._api.list_at(url)) for url in dict.fromkeys(urls)}
        try:
            answers = await asyncio.gather(*map(self._ask_peer, peers))
            silent = {url for pair in zip(peers, answers, strict=True) for url in _silent_urls(*pair)}
            listings = [
                Listing(url, error=OSError("the member waits for a quorum"), is_answered=False)
                if url in silent and not task.done()
                else await task
                for url, task in lists.items()
            ]
            return listings, answers
        finally:
            await cancel_all(lists.values())

    async def _find_remote_url(self, voters: Iterable[MemberRecord]) -> str:
        """If this member advertises a local peer URL, return the peer URL of a voter on another machine."""
        if any(map(means_own_machine, valid_urls(self._applicant.peer_urls))):
            for url in valid_urls(text for voter in voters for text in voter.peer_urls):
                if await is_elsewhere(url):
                    return url
        return ""

    async def _ask_peer(self, urls: Urls) -> _Answer:
        report = await self._fetch_report(urls)
        if report is None or report.stage is not Stage.USED:
            return _Answer(report)
        is_healthy = await try_urls(
            self._http,
            urls,
            lambda url: self._http.request("GET", url, "/downgrade/enabled", seconds=PEER_TIMEOUT_S),
            lambda status, body: status == 200 and body.strip() in (b"true", b"false"),
        )
        running = await fetch_members(self._http, urls, PEER_TIMEOUT_S)
        if running is None:
            return _Answer(report)
        members = tuple(sorted(running.members, key=lambda member: member.id))
        return _Answer(
            report, MemberList(running.cluster_id, members), bool(is_healthy), running.replaced_ids
        )

    async def _fetch_report(self, urls: Urls) -> FoundingReport | None:
        headers = {EMPTY_URLS: quote(",".join(self._applicant.client_urls), errors="replace")}
        return await try_urls(
            self._http,
            urls,
            lambda url: self._http.request("GET", url, FOUNDING_PATH, b"", headers, seconds=PEER_TIMEOUT_S),
            FoundingReport.from_response,
        )

    async def _is_taken(self, own_url: str) -> bool:
        """Return whether another process answers at one of our peer URLs."""
        report = await self._fetch_report((own_url,))
        return report is not None and report.process != self._port.report.process

    def _running_at(self, former: Sequence[MemberRecord]) -> list[str]:
        """Return the client URLs at which the member that we would replace may still be running."""
        urls = self._api.usable_urls(former)
        ids = {member.id for member in former}
        # If no member accepts our credentials, nothing can be removed, so report that error instead.
        is_accepted = any(listing.view is not None for listing in self.listings)
        return [
            listing.url
            for listing in self.listings
            if listing.member_id in ids
            or (is_accepted and listing.url in urls and listing.view is None and listing.is_answered)
        ]

    async def _find_foreign_urls(self, reports: Mapping[int, FoundingReport]) -> Urls:
        """Return the `--join` URLs that belong neither to a founder nor to another member without data."""
        cluster = self._applicant.founding
        if cluster is None or any(other.id not in reports for other in cluster.others):
            return self._api.required_urls
        served: set[tuple[str, int]] = set()
        for member in cluster.members:
            urls = valid_urls(reports.get(member.id, self._port.report).client_urls)
            hosts = await _addresses(url.host for url in (*urls, *valid_urls(member.peer_urls)))
            served |= {(host, url.port) for host in hosts for url in urls}
        return tuple(
            [
                url
                for url in self._api.required_urls
                if url not in self._port.empty_urls()
                and served.isdisjoint((host, url.port) for host in await _addresses([url.host]))
            ]
        )


def _silent_urls(peer_urls: Urls, answer: _Answer) -> list[Url]:
    """Return a founder's client URLs if it has had no quorum yet. Its loopback may not be ours."""
    if answer.report is None or answer.report.stage is not Stage.FOUNDED:
        return []
    is_here = all(map(means_own_machine, valid_urls(peer_urls)))
    return [url for url in valid_urls(answer.report.client_urls) if is_here or not means_own_machine(url)]


def _confirmed_views(
    voters: Iterable[MemberRecord], answers: Mapping[Urls, _Answer], cluster_ids: set[int]
) -> dict[int, MemberList]:
    """Return the healthy voters' member lists, ignoring URLs that now lead to another member or cluster."""
    confirmed = {}
    for voter in voters:
        report, view, is_healthy, _ = answers[voter.peer_urls]
        if report is None or view is None or not is_healthy or view.cluster_id not in cluster_ids:
            continue
        if report.member_id in (0, voter.id) and any(member.id == voter.id for member in view.members):
            confirmed[voter.id] = view
    return confirmed


async def _addresses(hosts: Iterable[str]) -> set[str]:
    """Return the hosts together with their IP addresses."""
    found = set(hosts)
    for host in tuple(found):
        with suppress(OSError):
            found.update(await find_addresses(host))
    return found

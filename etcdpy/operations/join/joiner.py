"""Executes the steps that `decision` chooses until the member can start, and then requests its promotion."""

import asyncio
import secrets
from contextlib import AsyncExitStack
from dataclasses import replace

from etcdpy.api.peer.initial_cluster import is_version_reported, resolve_url
from etcdpy.api.peer.port import peer_client
from etcdpy.client.errors import EtcdError
from etcdpy.config.validation import check_initial_cluster
from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.operations.fencing.files import is_set_aside, read_set_aside
from etcdpy.operations.join.archive_check import FindData, find_obstacle, wait_or_refuse
from etcdpy.operations.join.cluster_api import ClusterApi, describe_denial, is_denial
from etcdpy.operations.join.decision import (
    Add,
    Adopt,
    Applicant,
    Found,
    Refuse,
    Remove,
    Seen,
    Wait,
    decide,
    describe_raising,
    has_smaller_quota,
)
from etcdpy.operations.join.founding import founding_cluster
from etcdpy.operations.join.lost_vote import remember_vote
from etcdpy.operations.join.survey import Survey
from etcdpy.operations.join.waiting_port import WaitingPort
from etcdpy.server.apply.quota import QUOTA_BYTES_DEFAULT
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.cluster.bootstrap import BootstrapError, Cluster, check_advertised_urls
from etcdpy.state.cluster.founding import FoundingReport, Stage
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.server.member.member import Member

PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 0.5
REPEAT_LOG_S = 30.0
TEXT_TOO_MANY_LEARNERS = "etcdserver: too many learner members in cluster"


async def find_place(
    config: Config, log: Logger, tls: PeerTls | None, root_password: str, find_data: FindData | None = None
) -> Found | Adopt:
    """Wait until a member without data can bootstrap a cluster, or has an id in an existing one.

    Args:
        find_data: searches the archive, for `--refuse-empty-bootstrap`.

    Raises:
        BootstrapError, ConfigError: the settings conflict with each other or with the cluster.
        OSError: one of the member's addresses cannot be bound.
    """
    applicant, listed = await _read_settings(config)
    if is_set_aside(layout(config)):
        applicant = replace(applicant, founding=None, cluster_id=read_set_aside(layout(config)).cluster_id)
    ids = (0, 0) if applicant.founding is None else (applicant.founding.id, applicant.founding.local.id)
    report = FoundingReport(Stage.EMPTY, *ids, config.client_urls, secrets.token_hex(16))
    port = WaitingPort(report, log, tls, applicant.founding)
    async with AsyncExitStack() as stack:
        api = ClusterApi(config, root_password, log)
        stack.push_async_callback(api.close)
        http = peer_client(config, tls)
        stack.push_async_callback(http.close)
        await stack.enter_async_context(port.serving(config))
        steps = _Steps(config, applicant, Survey(applicant, listed, api, http, port), api, http, log)
        place = await steps.run()
        while isinstance(place, Found) and find_data is not None:
            obstacle = await find_obstacle(config, log, find_data)
            place = await steps.run()  # the others may have bootstrapped while the archive was read
            if obstacle is None or isinstance(place, Adopt):
                break
            await wait_or_refuse(obstacle, log)
    if isinstance(place, Found):
        _check_not_open(config, root_password)
        log.info("founding a cluster; no initial member has a history", **_ids(place.cluster))
    return place


def _check_not_open(config: Config, root_password: str) -> None:
    """Refuse to replace a cluster that needs a login with an empty one that everyone can use."""
    has_login = config.join_password or config.join_password_file
    if has_login and not root_password and config.refuse_empty_bootstrap:
        raise BootstrapError(
            "--join has a password, but no member has data, and a new cluster would have no authentication. "
            "If the data is lost, recover it. To start empty, set ETCD_ROOT_PASSWORD, or "
            f"--refuse-empty-bootstrap=false to serve without a login. {SEE_RECOVERY}"
        )


async def promote(member: Member, log: Logger, root_password: str) -> None:
    """Keep requesting this learner's promotion until it is a voter. An operator may also promote it.

    Raises:
        ConfigError: a credentials file cannot be read.
    """
    waiting = _Waiting(log, "waiting for the promotion to a voter")
    api = ClusterApi(member.config, root_password, log)
    # This member's own port accepts connections, but answers only after the promotion.
    other_urls = [url for url in api.join_urls if url not in member.config.client_urls]
    try:
        while member.is_learner:
            # The leader is preferred, because etcd before 3.7 forwards a promotion without the credentials.
            leader = member.state.membership.get(member.leader_id)
            listings = await api.list_members(api.usable_urls([leader] if leader else []))
            if all(listing.view is None for listing in listings):
                listings += await api.list_members(other_urls)
            try:
                # Retrying is harmless: the cluster refuses to promote a member that is already a voter.
                await api.client_for(member.cluster_id, listings).member_promote(member.member_id)
            except EtcdError as error:
                if member.is_learner:
                    await waiting.pause(describe_denial(error) if is_denial(error) else str(error))
            else:
                await asyncio.sleep(PAUSE_S_MIN)  # give this member time to apply the change
    finally:
        await api.close()
    log.info("promoted to a voter", local_member_id=f"{member.member_id:x}")


async def _read_settings(config: Config) -> tuple[Applicant, list[tuple[str, ...]]]:
    """Return the applicant, and the peer URLs of each other member in `--initial-cluster`."""
    urls_by_name = check_initial_cluster(config) if config.has_initial_cluster else {}
    peer_urls: tuple[str, ...] = config.initial_advertise_peer_urls
    founding = founding_cluster(config)
    if founding is not None:
        await asyncio.to_thread(check_advertised_urls, peer_urls, urls_by_name, config.name, resolve_url)
        peer_urls = founding.local.peer_urls
    listed: list[tuple[str, ...]] = [urls for name, urls in urls_by_name.items() if name != config.name]
    quota_bytes = config.quota_backend_bytes or QUOTA_BYTES_DEFAULT
    applicant = Applicant(
        config.name,
        peer_urls,
        config.max_learners,
        founding,
        config.advertise_client_urls,
        quota_bytes,
        config.learner_serves_clients,
    )
    return applicant, listed


class _Steps:
    """The loop that surveys the cluster, decides and acts. Each change is followed by a new survey."""

    def __init__(
        self,
        config: Config,
        applicant: Applicant,
        survey: Survey,
        api: ClusterApi,
        http: HttpClient,
        log: Logger,
    ) -> None:
        self._config = config
        self._applicant = applicant
        self._survey = survey
        self._api = api
        self._http = http
        self._log = log
        self._waiting = _Waiting(log, "waiting to join a cluster")
        self._is_compatible = False

    async def run(self) -> Found | Adopt:
        while True:
            seen = await self._survey.look()
            step = decide(self._applicant, seen)
            if isinstance(step, Refuse):
                raise BootstrapError(step.reason)
            if isinstance(step, Wait):
                await self._waiting.pause(step.reason)
            elif isinstance(step, Found):
                return step
            elif not self._is_compatible:
                await self._check_versions(step)
            elif isinstance(step, Adopt):
                self._warn_about_quota(seen)
                self._log.info("joining the cluster", **_ids(step.cluster))
                return step
            else:
                await self._change(step)

    def _warn_about_quota(self, seen: Seen) -> None:
        quota_bytes = self._applicant.quota_bytes
        if has_smaller_quota(self._applicant, seen.space):
            self._log.warn(
                "another member has a larger quota; the smallest one limits the whole cluster",
                quota_size_bytes=quota_bytes,
            )
        elif not seen.space and quota_bytes >= 0:
            self._log.warn("could not check that the quota holds the data", quota_size_bytes=quota_bytes)

    async def _check_versions(self, step: Adopt | Add | Remove) -> None:
        """Check the cluster version before changing anything. A new cluster briefly has no version."""
        members = step.cluster.members if isinstance(step, Adopt) else step.view.members
        others = [member for member in members if set(member.peer_urls) != set(self._applicant.peer_urls)]
        self._is_compatible = await is_version_reported(self._http, others, self._log)
        if not self._is_compatible:
            await self._waiting.pause("no member reports the version of the cluster")

    async def _change(self, step: Add | Remove) -> None:
        """Send one membership change. After an error, the next survey decides whether to retry.

        A duplicate or delayed request is harmless: the cluster rejects it because the peer URLs are already
        taken or the id is already removed.
        """
        try:
            client = self._api.client_for(step.view.cluster_id, self._survey.listings)
            if isinstance(step, Remove):
                if not step.member.is_learner:
                    remember_vote(self._config)
                await client.member_remove(step.member.id)
                self._log.warn("removed the member that has lost its data", member_id=f"{step.member.id:x}")
            else:
                added = await client.member_add(self._applicant.peer_urls, learner=True)
                self._log.info("added this member as a learner", member_id=f"{added.id:x}")
        except EtcdError as error:
            if is_denial(error):
                raise BootstrapError(describe_denial(error)) from None
            change = "remove the former member" if isinstance(step, Remove) else "add a learner"
            reason = f"the cluster does not {change} yet: {error}"
            if error.text == TEXT_TOO_MANY_LEARNERS:  # etcd does not report its limit
                learners = sum(member.is_learner for member in step.view.members)
                reason += f". If that lasts, {describe_raising(self._applicant, learners)}"
            await self._waiting.pause(reason)
        else:
            self._waiting.reset()


class _Waiting:
    """Backs off between attempts, and logs the reason for waiting periodically and whenever it changes."""

    def __init__(self, log: Logger, message: str) -> None:
        self._log = log
        self._message = message
        self._reason = ""
        self._logged_at = 0.0
        self._pause_s = PAUSE_S_MIN

    def reset(self) -> None:
        """Reset the backoff after progress."""
        self._pause_s = PAUSE_S_MIN

    async def pause(self, reason: str) -> None:
        now = asyncio.get_running_loop().time()
        if reason != self._reason or now - self._logged_at >= REPEAT_LOG_S:
            self._log.warn(self._message, reason=reason)
            self._reason = reason
            self._logged_at = now
        await asyncio.sleep(self._pause_s)
        self._pause_s = min(1.25 * self._pause_s, PAUSE_S_MAX)


def _ids(cluster: Cluster) -> dict[str, str]:
    return {"cluster_id": f"{cluster.id:x}", "local_member_id": f"{cluster.local.id:x}"}

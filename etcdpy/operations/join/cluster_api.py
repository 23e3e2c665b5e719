"""Lists, adds and removes members through a cluster's client ports, with the credentials of `--join`."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from etcdpy.client import AsyncClient, Tls, rpcs
from etcdpy.client.errors import AuthFailed, DeadlineExceeded, EtcdError, PermissionDenied, Unavailable
from etcdpy.client.transport.retry import is_token_refused
from etcdpy.client.transport.routes import TunneledTls
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.deployment import own_deployment
from etcdpy.foundation.systems.sockets import check_unix_sockets, connect_timeout
from etcdpy.net.dialing import dial
from etcdpy.net.http1.listening import is_wildcard
from etcdpy.net.tls.files import read_authorities, read_key_pair
from etcdpy.net.tls.setups import LoggingObserver
from etcdpy.operations.join.addresses import find_flaw
from etcdpy.operations.join.decision import DiskUse, MemberList
from etcdpy.operations.join.login_check import read_join_password
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster import MemberRecord
from etcdpy.state.cluster.urls import Url, valid_urls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

CONNECT_TIMEOUT_S = 2.0
LIST_TIMEOUT_S = 3.0
CHANGE_TIMEOUT_S = 5.0
ROOT = "root"
TEXT_USER_NOT_FOUND = "etcdserver: user name not found"
TEXT_NO_PASSWORD = "auth: authentication failed, password was given for no password user"


@dataclass(frozen=True, slots=True)
class Listing:
    """The result of MemberList at one URL: the member list and the responder's id, or an error.

    `is_answered` is true if a server responded, even with an error.
    """

    url: str
    view: MemberList | None = None
    member_id: int = 0
    error: EtcdError | OSError | None = None
    is_answered: bool = True


class ClusterApi:
    """A client for the Cluster service. The constructor raises ConfigError for an invalid URL or file.

    Args:
        root_password: used if the settings contain no password. If it is refused, the certificate is used.
        log: receives warnings about credentials.

    Attributes:
        join_urls: the URLs of `--join` and `--join-optional-urls`.
        required_urls: the URLs of `--join` only.
    """

    def __init__(self, config: Config, root_password: str = "", log: Logger | None = None) -> None:
        self.join_urls = (*config.join, *config.join_optional_urls)
        self.required_urls = config.join
        for url in self.join_urls:
            if flaw := find_flaw(url):
                raise ConfigError(f"--join cannot use {url}: {flaw}")
        if len({url.is_secure for url in self.join_urls}) > 1:
            raise ConfigError("--join has URLs with and without TLS; use https for all of them")
        password = read_join_password(config, root_password)
        if config.join_user and not password:
            raise ConfigError("--join-user needs --join-password-file or ETCD_JOIN_PASSWORD")
        self._user = config.join_user or ROOT
        self._password = password
        self._tls = _tls(config, log) if any(url.is_secure for url in self.join_urls) else None
        has_login = config.join_user or config.join_password or config.join_password_file
        self._may_use_certificate = bool(self._tls and self._tls.cert and not has_login)
        self._log = log
        self._anonymous = AsyncClient(self.join_urls, tls=self._tls)
        self._logged_in: dict[str, AsyncClient] = {}
        self._connected: set[str] = set()
        self._changes = 0

    def usable_urls(self, members: Iterable[MemberRecord]) -> list[Url]:
        """Return the members' client URLs that may safely receive our credentials.

        This excludes plain-text URLs if `--join` uses TLS, wildcard addresses, and the loopback URLs of
        members on other machines.
        """
        needs_tls = any(url.is_secure for url in self.join_urls)
        is_one_machine = all(url.is_local for url in self.join_urls)
        return [
            url
            for member in members
            for url in valid_urls(member.client_urls)
            if url.is_secure == needs_tls
            and not is_wildcard(url.host)
            and (is_one_machine or not url.is_local)
        ]

    async def list_members(self, urls: Iterable[Url]) -> list[Listing]:
        """Request the member list at all URLs in parallel. The lists need no quorum and may be stale."""
        return await asyncio.gather(*map(self.list_at, dict.fromkeys(urls)))

    async def list_at(self, url: Url) -> Listing:
        """Request the member list at one URL."""
        if flaw := find_flaw(url):
            return Listing(url, error=OSError(flaw), is_answered=False)
        listing = await self._list_with(self._client_at(url), url)
        if self._may_use_certificate and _is_login_refused(listing.error):
            # The variable is meant for the first start, so the password may have changed since.
            if self._password and self._log is not None:
                self._log.warn("the cluster refuses the root password; --join uses its certificate instead")
            self._password = ""
            return await self._list_with(self._client_at(url), url)
        if listing.is_answered or not self._password or isinstance(listing.error, OSError):
            return listing
        # A login needs a quorum, so a member that is cut off responds only to anonymous requests.
        anonymous = await self._list_with(self._anonymous, url)
        return replace(listing, is_answered=anonymous.is_answered) if anonymous.view is None else anonymous

    def _client_at(self, url: str) -> AsyncClient:
        """Return a client that logs in at `url` itself, because the members in `--join` may be down."""
        if not self._password:
            return self._anonymous.at(url)
        if url not in self._logged_in:
            self._logged_in[url] = AsyncClient(url, user=self._user, password=self._password, tls=self._tls)
        return self._logged_in[url]

    async def _list_with(self, client: AsyncClient, url: Url) -> Listing:
        try:
            if url not in self._connected:
                await _connect(url)
                self._connected.add(url)
            response = await client.call(
                rpcs.MEMBER_LIST, pb.MemberListRequest(), endpoint=url, timeout=LIST_TIMEOUT_S
            )
        except (EtcdError, OSError) as error:
            self._connected.discard(url)
            is_silent = isinstance(error, OSError | Unavailable | DeadlineExceeded)
            return Listing(url, error=error, is_answered=not is_silent)
        members = (
            MemberRecord(
                member.ID, tuple(member.peerURLs), member.name, tuple(member.clientURLs), member.isLearner
            )
            for member in response.members
        )
        view = MemberList(response.header.cluster_id, tuple(sorted(members, key=lambda member: member.id)))
        return Listing(url, view, response.header.member_id)

    async def read_space(self, listings: Iterable[Listing]) -> tuple[DiskUse, ...]:
        """Return the database size and quota of each member that responds to both MemberList and Status."""
        urls = {listing.member_id: listing.url for listing in listings if listing.view is not None}
        found = await asyncio.gather(*map(self._read_space_at, urls.values()))
        return tuple(disk_use for disk_use in found if disk_use is not None)

    async def _read_space_at(self, url: str) -> DiskUse | None:
        try:
            status = await self._client_at(url).call(
                rpcs.STATUS, pb.StatusRequest(), endpoint=url, timeout=LIST_TIMEOUT_S
            )
        except EtcdError, OSError:
            return None
        return DiskUse(status.dbSize, status.dbSizeQuota)

    def client_for(self, cluster_id: int, listings: Sequence[Listing]) -> AsyncClient:
        """Return a client for one membership change, at a URL that has just responded for this cluster.

        The URLs are used round-robin, because a member that answers MemberList may be cut off from its peers.

        Raises:
            EtcdError: there is no such URL.
        """
        urls = [
            listing.url
            for listing in listings
            if listing.view is not None and listing.view.cluster_id == cluster_id
        ]
        if not urls:
            denial = next((listing.error for listing in listings if is_denial(listing.error)), None)
            raise denial or Unavailable(
                f"no client URL of the cluster answers: {describe_failures(listings)}"
            )
        self._changes += 1
        return self._client_at(urls[self._changes % len(urls)]).within(CHANGE_TIMEOUT_S)

    async def close(self) -> None:
        for client in (self._anonymous, *self._logged_in.values()):
            await client.close()


def _is_login_refused(error: Exception | None) -> bool:
    return isinstance(error, AuthFailed) or (isinstance(error, EtcdError) and error.text == TEXT_NO_PASSWORD)


def is_denial(error: Exception | None) -> bool:
    """Return whether an error means that the credentials are missing or wrong, or lack the root role."""
    if not isinstance(error, EtcdError):
        return False
    is_unknown_user = error.text == TEXT_USER_NOT_FOUND  # the certificate's common name is not a user
    return isinstance(error, AuthFailed | PermissionDenied) or is_token_refused(error) or is_unknown_user


def describe_denial(error: Exception) -> str:
    if deployment := own_deployment():
        how = deployment.how_to_set_password.removesuffix(".")
        return f"the cluster refuses the credentials of this member ({error}). {how}"
    return (
        f"the cluster refuses the credentials of --join ({error}): it needs a user with the role root, from "
        "--join-user with --join-password-file or ETCD_JOIN_PASSWORD, or from --join-cert"
    )


def describe_failures(listings: Iterable[Listing]) -> str:
    return "; ".join(f"{listing.url}: {listing.error}" for listing in listings if listing.error is not None)


async def _connect(url: Url) -> None:
    """Raise OSError if nothing listens at a URL. The gRPC client would retry until its timeout."""
    if url.is_unix:
        check_unix_sockets()
    opening = (
        asyncio.open_unix_connection(url.address)
        if url.is_unix
        else dial(asyncio.open_connection, url.host, url.port)
    )
    timeout_s = connect_timeout(CONNECT_TIMEOUT_S)
    try:
        _, writer = await asyncio.wait_for(opening, timeout_s)
    except TimeoutError:
        raise TimeoutError(f"no connection within {timeout_s:g} s") from None
    writer.close()


def _tls(config: Config, log: Logger | None) -> Tls:
    """Return the TLS settings of `--join`, which default to the files of the member's own client port."""
    pairs = (
        (config.join_cert, config.join_key),
        (config.client_cert_file, config.client_key_file),
        (config.cert_file, config.key_file),
    )
    cert, key = next((pair for pair in pairs if pair[0]), (None, None))
    ca = config.join_cacert or config.trusted_ca_file or None
    try:
        if ca:
            read_authorities(ca)
        if cert and key:
            read_key_pair(cert, key)
    except OSError as error:
        raise ConfigError(f"--join cannot use its TLS files: {error}") from error
    observer = None if log is None else LoggingObserver(log, "TLS files of --join")
    return TunneledTls(ca=ca, cert=cert, key=key, observer=observer)

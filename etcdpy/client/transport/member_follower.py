"""Follows the member list in the background, and adds the members' client URLs to a client's endpoints.

The configured endpoints are never removed, because members often advertise names that clients cannot reach.
Such a name can also lead to another cluster, so a URL is added only if it answers with our cluster id.
"""

import ipaddress
import logging
import os
from collections.abc import Iterable
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.client.settings import BadEndpoint, Endpoint, Settings, needs_tls
from etcdpy.client.transport.retry import REFUSAL_PAUSE_S_MAX
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport.caller import Caller

_LOG: Final = logging.getLogger("etcdpy.client")


class MemberFollower:
    """Updates the endpoints of a caller every `interval_s` seconds, until the client is closed."""

    def __init__(self, caller: Caller, interval_s: float) -> None:
        self._caller = caller
        self._interval_s = interval_s
        self._added: set[Endpoint] = set()
        self._foreign: set[Endpoint] = set()
        """The advertised URLs at which another cluster has answered."""
        self._running_in_pid = 0

    def start(self) -> None:
        """Start the background coroutine, unless it is already running in this process."""
        if self._running_in_pid != os.getpid():
            self._running_in_pid = os.getpid()
            self._caller.transport.run_in_background(self._run(), "members")

    async def _run(self) -> None:
        reporter = self._caller.problems.reporter("following the members")
        while not self._caller.is_closed:
            pause_s = self._interval_s
            try:
                await self._update()
                reporter.resolve()
            except (EtcdError, OSError) as error:
                reporter.report(f"cannot read the member list: {error}")
                pause_s = min(pause_s, REFUSAL_PAUSE_S_MAX)
            await self._caller.transport.sleep(pause_s)

    async def _update(self) -> None:
        caller = self._caller
        # Always use a timeout, or a frozen member would block the updates forever.
        timeout = caller.settings.timeout or self._interval_s + caller.settings.dial_timeout
        response = await caller.call(
            rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True), timeout=timeout
        )
        urls = [url for member in response.members if not member.isLearner for url in member.clientURLs]
        advertised = usable_endpoints(caller.settings, urls)
        for endpoint in self._added.difference(advertised):
            self._added.remove(endpoint)
            caller.remove_endpoint(endpoint)
            caller.transport.retire(endpoint)
        self._foreign.intersection_update(advertised)
        for endpoint in advertised:
            if endpoint in self._foreign or any(
                Endpoint.parse(known).target == endpoint.target for known in caller.endpoints
            ):
                continue
            if await self._reaches_cluster(endpoint, response.header.cluster_id):
                self._added.add(endpoint)
                caller.add_endpoint(endpoint)
            else:
                caller.transport.retire(endpoint)

    async def _reaches_cluster(self, endpoint: Endpoint, cluster_id: int) -> bool:
        try:
            response = await self._caller.call(
                rpcs.MEMBER_LIST,
                pb.MemberListRequest(),
                timeout=self._caller.settings.dial_timeout,
                endpoint=endpoint.text,
            )
        except (EtcdError, OSError) as error:
            _LOG.debug("the advertised URL %s is not used: %s", endpoint.text, error)
            return False
        if response.header.cluster_id != cluster_id:
            _LOG.warning("the advertised URL %s is not used: it leads to another cluster", endpoint.text)
            self._foreign.add(endpoint)
        return endpoint not in self._foreign


def usable_endpoints(settings: Settings, urls: Iterable[str]) -> list[Endpoint]:
    """Parse advertised URLs. Omit those that are invalid, lack required TLS, or lead to the wrong machine."""
    is_cluster_local = any(_is_local(Endpoint.parse(text)) for text in settings.endpoints)
    is_tls_needed = needs_tls(settings)
    usable = []
    for url in urls:
        try:
            endpoint = Endpoint.parse(url)
        except BadEndpoint:
            continue
        # Servers with default flags all advertise localhost, and all have the same cluster id.
        if (is_cluster_local or not _is_local(endpoint)) and (endpoint.is_secure(None) or not is_tls_needed):
            usable.append(endpoint)
    return usable


def _is_local(endpoint: Endpoint) -> bool:
    """Return whether an endpoint refers to the local machine."""
    try:
        address = ipaddress.ip_address(endpoint.host)
    except ValueError:
        return endpoint.is_unix or endpoint.host == "localhost"
    return address.is_loopback or address.is_unspecified

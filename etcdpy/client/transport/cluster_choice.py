"""Keeps a client at the newest cluster if its endpoints lead to several, as they can after a recovery.

Responses carry the cluster's id. Until a second id appears, nothing is refused and no request is added.

A silent cluster gives way to an older one, unless it has replaced that one. Then it may only be restarting,
and writes to the older one would be lost. It counts as gone once another id answers at one of its endpoints.
"""

import os
import time
from contextlib import suppress
from typing import Final

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError, NotSent, Unavailable
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.settings import Endpoint
lazy from etcdpy.client.transport.caller import Caller

# A restarting cluster is silent too, so wait before going back. The default timeout covers this wait.
SILENCE_S: Final = 5.0
# A recovery raises the revision by 100 million or more. A cluster this far behind is the one it replaced.
REPLACED_REVISIONS: Final = 50_000_000
# The response to a watch has a header even without a login or a leader.
_PROBE: Final = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"\0"))


class ClusterChoice:
    """Decides which cluster a `Caller` uses: the newest one that responds."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._lock = caller.transport.new_lock()
        self._chosen = 0
        self._homes: set[str] = set()
        """The endpoints at which the chosen cluster has responded. Emptied if another one responds there."""
        self._revisions = {0: 0}
        """The last revision of each cluster."""
        self._order: list[int] = []
        """The ids of the clusters, oldest first."""
        self._maybe_restored: set[int] = set()
        """New clusters with a lower revision. One becomes the newest if the others have no leader."""
        self._found: dict[Endpoint, int] = {}
        self._surveying_pid = 0
        self._surveys = 0

    def check(self, endpoint: Endpoint) -> None:
        """Raise NotSent unless a request may be sent to this endpoint."""
        is_in_doubt = len(self._order) > 1 and len(self._caller.endpoints) > 1
        if is_in_doubt and self._found.get(endpoint) not in (0, self._chosen):
            self._start_survey(self._chosen)
            raise NotSent(self._refusal(endpoint), grpc.StatusCode.UNAVAILABLE)

    async def accept(self, endpoint: Endpoint, response: object, deadline: float | None) -> None:
        """Raise Unavailable if a response comes from a replaced cluster, and a newer one responds."""
        header: pb.ResponseHeader | None = getattr(response, "header", None)
        if header is None or not (cluster := header.cluster_id) or not header.revision:
            return
        if cluster == self._chosen and len(self._order) == 1:
            self._revisions[cluster] = header.revision
            self._homes.add(endpoint.text)
            return
        self._record(endpoint, header)
        surveys = self._surveys
        while cluster != self._chosen and len(self._caller.endpoints) > 1:
            is_late = deadline is not None and time.monotonic() > deadline
            if self._surveys > surveys or is_late or self._caller.is_closed:
                raise Unavailable(self._refusal(endpoint), grpc.StatusCode.UNAVAILABLE)
            self._start_survey(cluster)
            await self._caller.transport.sleep(SILENCE_S / 100)

    def _refusal(self, endpoint: Endpoint) -> str:
        text = f"{endpoint.text} does not serve cluster {self._chosen:x}, the newest that has responded"
        if self._is_replaced(self._found.get(endpoint) or self._chosen):
            return f"{text}; if that cluster was given up, restart this client"
        return text

    def _is_replaced(self, cluster: int) -> bool:
        """Return whether a cluster is far behind the chosen one, which may still exist."""
        behind = self._revisions[self._chosen] - self._revisions[cluster]
        return bool(self._homes) and behind >= REPLACED_REVISIONS

    def _choose(self, cluster: int) -> None:
        if cluster != self._chosen:
            self._chosen = cluster
            self._homes = {endpoint.text for endpoint, found in self._found.items() if found == cluster}

    def _record(self, endpoint: Endpoint, header: pb.ResponseHeader) -> None:
        with self._lock:
            cluster = header.cluster_id
            self._revisions[cluster] = header.revision if cluster else 0
            self._found[endpoint] = cluster
            if not cluster:
                return
            if cluster not in self._order:
                behind = self._revisions[self._chosen] - header.revision
                self._order.insert(0 if behind > 0 else len(self._order), cluster)
                if 0 < behind < REPLACED_REVISIONS:
                    self._maybe_restored.add(cluster)
            if cluster not in self._order[: self._order.index(self._chosen or cluster)]:
                self._choose(cluster)
                self._homes.add(endpoint.text)
            elif endpoint.text in self._homes:
                self._homes.clear()

    def _start_survey(self, fallback: int) -> None:
        with self._lock:
            if self._surveying_pid != os.getpid():
                self._caller.transport.run_in_background(self._survey(fallback), "clusters")
                self._surveying_pid = os.getpid()

    async def _survey(self, fallback: int) -> None:
        """Ask all endpoints until the newest cluster responds. Use `fallback` if they report no id."""
        go_back_at = time.monotonic() + SILENCE_S
        while not self._caller.is_closed:
            # A cluster that this round finds stays in doubt, because earlier probes asked for no leader.
            examined = self._maybe_restored.copy()
            responding = {await self._probe(text) for text in self._caller.endpoints} - {0}
            with self._lock:
                best = max(responding, key=self._order.index, default=fallback)
                best = self._chosen if self._is_replaced(best) else best
                if best in self._maybe_restored:
                    self._order.sort(key=lambda cluster: cluster == best)
                self._maybe_restored -= {best, *examined}
                is_decided = best in (self._chosen, self._order[-1]) or time.monotonic() >= go_back_at
                if is_decided:
                    self._choose(best)
                    fallback = best
                    self._surveys += 1
                    go_back_at = time.monotonic() + 2 * SILENCE_S
                if best == self._order[-1]:
                    self._surveying_pid = 0
                    return
            await self._caller.transport.sleep(SILENCE_S if is_decided else SILENCE_S / 10)

    async def _probe(self, text: str) -> int:
        caller = self._caller
        endpoint = caller.find_endpoint(text)
        metadata = caller.metadata(require_leader=bool(self._maybe_restored))
        wait_s = caller.settings.dial_timeout
        with suppress(grpc.RpcError, EtcdError, OSError, ValueError):
            header = (await caller.first_response(endpoint, rpcs.WATCH, _PROBE, wait_s, metadata)).header
            self._record(endpoint, header)
            return header.cluster_id
        return 0

"""The proxy's MemberList, which lists proxies instead of members so that clients stay on the proxies.

With `--resolver-prefix`, each proxy registers its address under that prefix with a lease, and lists all
registered addresses. The keys and values have the format used by etcd's proxy and etcd's gRPC name resolver.
"""

import asyncio
import contextlib
import json
import socket
from dataclasses import dataclass
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_USER_EMPTY, EtcdError, PermissionDenied
from etcdpy.client.keys import prefix_end
from etcdpy.client.recipes.discovery import write_registration
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.client import AsyncClient
lazy from etcdpy.commands.proxy.grpc.cluster import ClusterClient
lazy from etcdpy.config.logs.logger import Logger

RETRY_S: Final = 1.0
# How long a list waits for the cluster's id. The proxy's own address is also useful without it.
HEADER_TIMEOUT_S: Final = 1.0
# The "add" operation code in gRPC name resolution records.
ADDED: Final = 0


@dataclass(frozen=True, slots=True)
class ProxyRegistration:
    """Registers this proxy's address in the cluster and lists the registered proxies.

    Attributes:
        address: the advertised address of this proxy.
        prefix: the key prefix shared by all proxies, including `--namespace`; empty disables registration.
        ttl_s: the TTL of the registration's lease.
    """

    address: str
    prefix: bytes = b""
    ttl_s: int = 0

    async def keep(self, client: AsyncClient, log: Logger) -> None:
        """Keep this proxy registered until cancelled, registering again whenever the lease is lost."""
        metadata = json.dumps({"name": socket.gethostname()}, separators=(",", ":"))
        value = json.dumps({"Op": ADDED, "Addr": self.address, "Metadata": metadata}, separators=(",", ":"))
        key = self.prefix + b"/" + self.address.encode()
        while True:
            try:
                async with client.lease(self.ttl_s) as lease:
                    await write_registration(client, key, value.encode(), lease.id)
                    log.info("registered session with lease", addr=self.address, **{"lease-ttl": self.ttl_s})
                    await lease.wait_lost()
                log.warn("session expired; possible network partition or server restart")
            except EtcdError as error:
                log.warn("failed to create a session", error=error)
            await asyncio.sleep(RETRY_S)

    async def list_members(self, call: Call, cluster: ClusterClient) -> None:
        """Respond with the registered proxies, or with just this proxy if the client can read none."""
        entries = [json.loads(value) for value in await self._read_entries(call, cluster)]
        with contextlib.suppress(EtcdError):
            await cluster.fetch_header(HEADER_TIMEOUT_S)
        members = [
            pb.Member(name=json.loads(entry["Metadata"])["name"], clientURLs=[entry["Addr"]])
            for entry in entries
        ]
        own = pb.Member(name=socket.gethostname(), clientURLs=[self.address])
        response = pb.MemberListResponse(header=cluster.header, members=members or [own])
        response.header.ClearField("revision")  # as in etcd
        call.reply(response.SerializeToString())

    async def _read_entries(self, call: Call, cluster: ClusterClient) -> list[bytes]:
        """Return the values under the prefix. The proxy has no user, so it reads with the client's token."""
        if not self.prefix:
            return []
        request = pb.RangeRequest(key=self.prefix, range_end=prefix_end(self.prefix))
        try:
            return [kv.value for kv in (await cluster.forward(rpcs.RANGE, call, request)).kvs]
        except EtcdError as error:
            if isinstance(error, PermissionDenied) or error.text == TEXT_USER_EMPTY:
                return []
            raise

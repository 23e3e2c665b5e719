"""The proxy's MemberList, which lists proxies instead of members so that clients stay on the proxies.

With `--resolver-prefix`, each proxy registers its address under that prefix with a lease, and lists all
registered addresses. The keys and values have the format used by etcd's proxy and etcd's gRPC name resolver.
"""

from __future__ import annotations

import asyncio
import json
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.client import prefix as keys_with_prefix
from etcdpy.client.errors import EtcdError
from etcdpy.client.recipes.discovery import write_registration
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.client import AsyncClient
    from etcdpy.config.logs.logger import Logger

RETRY_S: Final = 1.0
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

    async def list_members(self, call: Call, client: AsyncClient) -> None:
        """Respond with the registered proxies, or with just this proxy if none are registered."""
        found = await client.get(keys_with_prefix(self.prefix)) if self.prefix else ()
        entries = [json.loads(one.value) for one in found]
        members = [
            pb.Member(name=json.loads(entry["Metadata"])["name"], clientURLs=[entry["Addr"]])
            for entry in entries
        ]
        own = pb.Member(name=socket.gethostname(), clientURLs=[self.address])
        call.reply(pb.MemberListResponse(members=members or [own]).SerializeToString())

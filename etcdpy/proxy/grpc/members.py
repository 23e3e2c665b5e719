"""The member list that clients of the proxy see: the proxies themselves, so that they stay connected to them.

With `--resolver-prefix`, each proxy writes its address below this prefix, with a lease, and lists all that
are there. The keys and values are those of etcd's proxies and of gRPC's name resolution with etcd.
"""

from __future__ import annotations

import asyncio
import json
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.client import prefix as keys_with_prefix
from etcdpy.client.discovery import write_registration
from etcdpy.client.errors import EtcdError
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from etcdpy.client import AsyncClient
    from etcdpy.logs.logger import Logger
    from etcdpy.rpc.grpc.call import Call

RETRY_S: Final = 1.0
# The operation "add" of gRPC's name resolution.
ADDED: Final = 0


@dataclass(frozen=True, slots=True)
class Registration:
    """Where this proxy registers.

    Attributes:
        address: the advertised address of this proxy.
        prefix: the common prefix of all proxies, with that of `--namespace`; empty if they do not register.
        ttl_s: the address disappears after this time without a renewal.
    """

    address: str
    prefix: bytes = b""
    ttl_s: int = 0

    async def keep(self, client: AsyncClient, log: Logger) -> None:
        """Register this proxy, and again whenever its lease is lost, until the task is cancelled."""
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
        """Respond with the registered proxies, or with this one if there are none."""
        found = await client.get(keys_with_prefix(self.prefix)) if self.prefix else ()
        entries = [json.loads(one.value) for one in found]
        members = [
            pb.Member(name=json.loads(entry["Metadata"])["name"], clientURLs=[entry["Addr"]])
            for entry in entries
        ]
        own = pb.Member(name=socket.gethostname(), clientURLs=[self.address])
        call.reply(pb.MemberListResponse(members=members or [own]).SerializeToString())

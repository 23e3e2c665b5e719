"""A DNS server on loopback with SRV records."""

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import dns.flags
import dns.message
import dns.rcode
import dns.rrset

from etcdpy.net.srv_records import DnsResolver

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from etcdpy.net.srv_records import Address


class DnsServer(asyncio.DatagramProtocol):
    """Answers SRV queries from a table, and all others with NXDOMAIN."""

    def __init__(self, table: dict[str, list[str]]) -> None:
        self._table = table

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport: Any = transport

    def datagram_received(self, data: bytes, address: Address) -> None:
        query = dns.message.from_wire(data)
        response = dns.message.make_response(query)
        response.flags |= dns.flags.RA
        name = query.question[0].name
        texts = self._table.get(name.to_text())
        if texts is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        else:
            response.answer.append(dns.rrset.from_text_list(name, 60, "IN", "SRV", texts))
        self.transport.sendto(response.to_wire(), address)


@asynccontextmanager
async def dns_server(table: dict[str, list[str]]) -> AsyncIterator[DnsResolver]:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(lambda: DnsServer(table), local_addr=("127.0.0.1", 0))
    try:
        yield DnsResolver(transport.get_extra_info("sockname"))
    finally:
        transport.close()

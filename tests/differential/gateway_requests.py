"""Sends a request to the JSON gateway, and masks what differs between two equal servers."""

import http.client
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.server import Server

SECONDS_MAX = 60.0
_IDENTITY = re.compile(r'"(cluster_id|member_id|raft_term|ID|leader)":"\d{15,}"|"raft_term":"\d+"')
_STRING_OR_SPACE = re.compile(r'("(?:[^"\\]|\\.)*")|(?<=,) ')


@dataclass(frozen=True)
class GatewayResponse:
    status: int
    content_type: str
    from_grpc: str
    body: str


def send_request(
    server: Server, path: str, body: str = "{}", method: str = "POST", **headers: str
) -> GatewayResponse:
    connection = http.client.HTTPConnection(server.endpoint, timeout=SECONDS_MAX)
    try:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, body.encode(), named)
        response = connection.getresponse()
        text = response.read().decode()
        if server.kind.name != "etcdpy" and text.startswith("{"):
            # Go's protobuf puts a space after each comma or not, depending on a hash of the program's file.
            text = _STRING_OR_SPACE.sub(r"\1", text)
        return GatewayResponse(
            response.status,
            response.getheader("Content-Type", ""),
            response.getheader("Grpc-Metadata-Content-Type", ""),
            _IDENTITY.sub("identity", text),
        )
    finally:
        connection.close()

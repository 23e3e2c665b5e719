"""An HTTP/1.1 client for the tests of the gateway."""

import json
from base64 import b64encode
from dataclasses import dataclass, field
from typing import Any

from tests.api.rpc.listening import Peer


def b64(data: bytes) -> str:
    return b64encode(data).decode()


@dataclass
class HttpResponse:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: str = ""

    @property
    def fields(self) -> Any:
        return json.loads(self.body)


class HttpPeer(Peer):
    """An HTTP/1.1 client that can receive a response while it is still sending."""

    def send_request(self, path: str, body: str | None = "{}", method: str = "POST", **headers: str) -> None:
        """Send a request. With None as body, the body follows in chunks."""
        lines = [f"{method} {path} HTTP/1.1", "Host: x"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        if body is None:
            lines.append("Transfer-Encoding: chunked")
        else:
            lines.append(f"Content-Length: {len(body.encode())}")
        self.write("\r\n".join([*lines, "", body or ""]).encode())

    def send_chunk(self, text: str) -> None:
        self.write(b"%x\r\n%b\r\n" % (len(text.encode()), text.encode()))

    async def head(self) -> HttpResponse:
        lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()
        pairs = (line.partition(": ") for line in lines[1:] if line)
        return HttpResponse(int(lines[0].split()[1]), {name.lower(): value for name, _, value in pairs})

    async def receive_chunk(self) -> str:
        """Return the next chunk, an empty string at the end."""
        size = int((await self.reader.readline()).decode(), 16)
        data = await self.read(size)
        await self.read(2)
        return data.decode()

    async def response(self) -> HttpResponse:
        response = await self.head()
        if "content-length" in response.headers:
            response.body = (await self.read(int(response.headers["content-length"]))).decode()
        else:
            while chunk := await self.receive_chunk():
                response.body += chunk
        return response

    async def request(
        self, path: str, body: str = "{}", method: str = "POST", **headers: str
    ) -> HttpResponse:
        self.send_request(path, body, method, **headers)
        return await self.response()

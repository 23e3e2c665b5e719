"""A simple client of the v2 API, whose responses tests can compare."""

import json
import select
import socket
from base64 import b64encode
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPResponse
from typing import TYPE_CHECKING
from urllib.parse import urlencode

if TYPE_CHECKING:
    from collections.abc import Sequence

TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class V2Response:
    """Status, index of the store, and body. Times in the body are replaced by a fixed text."""

    status: int
    index: str | None
    content_type: str | None
    body: object
    raw: bytes = field(compare=False, default=b"")


class V2Client:
    """A connection to a server. `login` is `name:password`."""

    def __init__(self, endpoint: str, login: str = "") -> None:
        self._headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"} if login else {}
        host, _, port = endpoint.partition(":")
        self._host, self._port = host, int(port)
        self._connection = HTTPConnection(host, self._port, timeout=TIMEOUT_S)

    def call(
        self,
        method: str,
        path: str,
        form: dict[str, str] | None = None,
        body: str | None = None,
        **headers: str,
    ) -> V2Response:
        """Send a request. The form is sent in the body of PUT and POST, otherwise in the query."""
        if form is not None and method in ("PUT", "POST"):
            body = urlencode(form)
            headers = {"Content-Type": "application/x-www-form-urlencoded", **headers}
        elif form:
            path = f"{path}?{urlencode(form)}"
        self._connection.request(method, path, body, self._headers | headers)
        response = self._connection.getresponse()
        raw = response.read()
        return parse_response(response, raw)

    def keys(self, method: str, key: str, **form: str) -> V2Response:
        """Send a request for a key."""
        return self.call(method, "/v2/keys" + key, form)

    def wait(self, key: str, **form: str) -> Wait:
        """Start to wait for changes of a key. Return when the server has sent the response header."""
        path = f"/v2/keys{key}?{urlencode({'wait': 'true', **form})}"
        return Wait(self._host, self._port, path, self._headers)

    def close(self) -> None:
        self._connection.close()


class Wait:
    """A request that waits for changes of a key."""

    def __init__(self, host: str, port: int, path: str, headers: dict[str, str]) -> None:
        fields = "".join(f"{name}: {value}\r\n" for name, value in {"Host": host, **headers}.items())
        self._socket = socket.create_connection((host, port), timeout=TIMEOUT_S)
        self._socket.sendall(f"GET {path} HTTP/1.1\r\n{fields}\r\n".encode())
        self._buffer = b""
        while b"\r\n\r\n" not in self._buffer:
            self._receive()
        head, _, self._buffer = self._buffer.partition(b"\r\n\r\n")
        lines = head.decode().split("\r\n")
        self.status = int(lines[0].split()[1])
        self.headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines[1:])}
        self.has_ended = False
        self.events: list[object] = []

    def _receive(self) -> None:
        data = self._socket.recv(65536)
        if not data:
            raise EOFError(f"the server has closed the connection after {self._buffer!r}")
        self._buffer += data

    def next(self) -> object:
        """Return the next event, or None at the end of the response."""
        while True:
            size, line_end, open_waits = self._buffer.partition(b"\r\n")
            if line_end and len(open_waits) >= int(size, 16) + 2:
                break
            self._receive()
        length = int(size, 16)
        self._buffer = open_waits[length + 2 :]
        if not length:
            self.has_ended = True
            return None
        return comparable(json.loads(open_waits[:length]))

    def fileno(self) -> int:
        """Return the socket's descriptor, for `select`."""
        return self._socket.fileno()

    def read_event(self) -> bool:
        """Append the next event to `events`. Return False at the end of the response."""
        event = self.next()
        if event is not None:
            self.events.append(event)
        return event is not None

    @property
    def has_more(self) -> bool:
        """Whether received data has not been parsed yet."""
        return bool(self._buffer)

    def close(self) -> None:
        self._socket.close()


def read_all_events(waits: Sequence[Wait], quiet_s: float) -> None:
    """Read all events, until none has arrived for `quiet_s` seconds."""
    open_waits = list(waits)
    while open_waits:
        ready = [wait for wait in open_waits if wait.has_more] or select.select(open_waits, [], [], quiet_s)[
            0
        ]
        if not ready:
            return
        for wait in ready:
            if not wait.read_event():
                open_waits.remove(wait)


def parse_response(response: HTTPResponse, raw: bytes) -> V2Response:
    """Return the comparable parts of a response."""
    content_type = response.getheader("Content-Type")
    body: object = raw
    if content_type == "application/json" and raw:
        body = comparable(json.loads(raw))
    return V2Response(response.status, response.getheader("X-Etcd-Index"), content_type, body, raw)


def comparable(body: object) -> object:
    """Return JSON data with the order of its keys, with sorted nodes, and without times."""
    if isinstance(body, list):
        return [comparable(one) for one in body]
    if not isinstance(body, dict):
        return body
    fields = {name: comparable(value) for name, value in body.items()}
    if "expiration" in fields:
        fields["expiration"] = "some time"
        fields["ttl"] = "some seconds"
    if "nodes" in body:
        fields["nodes"] = sorted(map(comparable, body["nodes"]), key=str)
    return [list(fields), fields]

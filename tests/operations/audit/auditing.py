"""Members with an audit log, and users for them."""

import contextlib
import json

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.servers import Servers
from tests.support.client import Client

PASSWORD = "MARKER-password"


def read_lines(path):
    """Return the lines of an audit log, each of which must be one JSON object in printable ASCII."""
    data = path.read_bytes()
    assert not data or data.endswith(b"\n")
    texts = [line.decode("ascii") for line in data.split(b"\n")[:-1]]
    assert all(map(str.isprintable, texts))
    return [json.loads(text) for text in texts]


def brief(line):
    """Return a line without the fields that differ between runs."""
    return {name: value for name, value in line.items() if name not in ("ts", "member", "remote")}


class Audited:
    """A running member, and a client of it."""

    def __init__(self, server, client, path):
        self.server, self.client, self.path = server, client, path

    def lines(self):
        """Stop the member, which writes all its lines, and return them."""
        self.server.stop()
        return [brief(line) for line in read_lines(self.path)]


@contextlib.contextmanager
def audited(directory, *flags):
    path = directory / "audit.log"
    flags = (f"--audit-log-path={path}", "--bcrypt-cost=4", "--unsafe-no-fsync", *flags)
    with Servers() as servers, servers.single(*flags) as server, Client(server.endpoint) as client:
        yield Audited(server, client, path)


def require_login(client, *users):
    """Create users who may read and write below `/app/`, enable authentication, and log in as root."""
    client.call(pb.AuthRoleAddRequest(name="app"))
    permission = {"permType": "READWRITE", "key": b"/app/", "range_end": b"/app0"}
    client.call(pb.AuthRoleGrantPermissionRequest(name="app", perm=permission))
    for user in ("root", *users):
        client.call(pb.AuthUserAddRequest(name=user, password=PASSWORD))
        client.call(pb.AuthUserGrantRoleRequest(user=user, role="root" if user == "root" else "app"))
    client.call(pb.AuthEnableRequest())
    client.log_in("root", PASSWORD)


def put(key, value=b"", **fields):
    return {"request_put": {"key": key, "value": value, **fields}}


def delete(key, range_end=b""):
    return {"request_delete_range": {"key": key, "range_end": range_end}}


def get(key, range_end=b""):
    return {"request_range": {"key": key, "range_end": range_end}}


def never(key=b"/app/none"):
    """Return a compare that fails."""
    return {"key": key, "target": "VALUE", "value": b"MARKER-compare"}

"""Files are deleted on an S3 server that has no bulk deletion, and a 404 alone does not count as success."""

import pytest

from etcdpy.operations.backup.errors import StoreError
from etcdpy.operations.backup.store import open_store
from tests.operations.backup import s3_mock
from tests.operations.backup.s3_server import use_made_up_keys

pytestmark = pytest.mark.land


class Deleting(s3_mock.Handler):
    """Responds to POST with `server.bulk_status`, and to DELETE of a missing file with 404."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(self.server.bulk_status, b"")

    def do_DELETE(self):
        is_deleted = self.server.can_delete and self.server.files.pop(
            self.path.removeprefix("/bucket/"), None
        )
        self.respond(204 if is_deleted else 404, b"")


@pytest.fixture
def server(monkeypatch):
    use_made_up_keys(monkeypatch)
    with s3_mock.serving({"old": b"data", "new": b"data"}) as server:
        server.RequestHandlerClass, server.bulk_status, server.can_delete = Deleting, 404, True
        yield server


@pytest.mark.parametrize("bulk_status", [404, 405, 501])
def test_a_file_is_deleted_without_the_bulk_call(server, monkeypatch, bulk_status):
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "false")
    server.bulk_status = bulk_status
    open_store(server.url).delete("old")
    assert list(server.files) == ["new"]


def test_a_404_is_a_success_only_if_the_file_is_gone(server):
    store = open_store(server.url)
    store.delete("missing")
    server.can_delete = False
    with pytest.raises(StoreError, match=r"cannot delete old from s3://bucket.*404"):
        store.delete("old")

"""All stores behave alike, a directory survives crashes, and credentials appear in no error."""

import base64
import errno
import http.server
import itertools
import json
import os
import random
import stat
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from etcdpy.foundation import fsync
from etcdpy.operations.backup import names
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.encryption import Identities, Recipients
from etcdpy.operations.backup.errors import MissingError, SettingError, StoreError
from etcdpy.operations.backup.location import parse_url
from etcdpy.operations.backup.object_store import PART_BYTES
from etcdpy.operations.backup.retention import prune
from etcdpy.operations.backup.store import check_conditional_creation, open_store
from tests.operations.backup.archives import History, back_to, ranges, read_moment
from tests.operations.backup.s3_server import ACCESS_KEY, SECRET_KEY, running_s3_server, use_made_up_keys
from tests.simulation.memory_store import MemoryStore
from tests.support.backups import generate_identity

pytestmark = pytest.mark.release

ON_S3 = pytest.mark.land


@pytest.fixture(scope="module")
def s3():
    with running_s3_server() as server:
        yield server


@pytest.fixture(params=["memory", "directory", pytest.param("s3", marks=ON_S3)])
def store(request, tmp_path):
    if request.param == "s3":
        return open_store(request.getfixturevalue("s3").url(f"all clusters/{uuid4().hex}"))
    (tmp_path / "a b").mkdir()
    return MemoryStore() if request.param == "memory" else open_store((tmp_path / "a b").as_uri())


def test_files_are_created_once_read_listed_and_deleted(store):
    assert (store.folders(), list(store.files("t/log"))) == ([], [])
    check_conditional_creation(store)
    check_conditional_creation(store)
    for name in ("t/log/2", "t/log/1", "t/log/3", "t/logs/4", "u/empty"):
        assert store.create(name, b"" if name == "u/empty" else b"0123456789")
    assert not store.create("t/log/1", b"other")
    reads = [(0, None), (3, None), (3, 2), (8, 100), (10, 5), (50, 5)]
    assert [store.read("t/log/1", *one) for one in reads] == [
        b"0123456789",
        b"3456789",
        b"34",
        b"89",
        b"",
        b"",
    ]
    assert store.read("u/empty", 0, 100) == b""
    assert sorted(store.folders()) == ["t", "u"]
    assert (sorted(store.files("t/log")), list(store.files("t/log", "2"))) == (["1", "2", "3"], ["3"])
    assert (list(store.sizes("t/log", "2")), list(store.sizes("u"))) == ([("3", 10)], [("empty", 0)])
    store.delete("t/log/2")
    store.delete("t/log/2")
    assert sorted(store.files("t/log")) == ["1", "3"]
    with pytest.raises(MissingError, match="t/log/2 is missing"):
        store.read("t/log/2", 0, 5)


def test_one_of_several_writers_wins(store):
    # SeaweedFS lets them take turns, and a turn can take 20 s. The last must not reach its timeout.
    writers = 2 if store.is_remote else 4
    with ThreadPoolExecutor(writers) as pool:
        for name in ("t/1", "t/2", "t/3"):
            won = list(pool.map(store.create, [name] * writers, [b"0", b"1", b"2", b"3"]))
            assert won.count(True) == 1
            assert store.read(name) == b"%d" % won.index(True)


def test_an_aborted_upload_leaves_no_file(store):
    for is_finished in (False, True):
        upload = store.upload("t/base/1")
        upload.write(b"part")
        if is_finished:
            upload.finish()
        upload.abort()
        assert list(store.files("t/base")) == []


@ON_S3
def test_an_encrypted_archive_with_a_base_of_several_parts_is_pruned_under_a_folder(s3):
    private, public = generate_identity()
    keys = {"recipients": Recipients([public]), "identities": Identities([private])}
    history, content = (
        History(open_store(s3.url("a/b/")), **keys),
        random.Random(1).randbytes(PART_BYTES + 99),
    )
    history.base(5)
    history.log(6, 35)
    base, pieces = history.base(30, content=[content]), []
    assert prune(history.archive, history.id, back_to(32)) == 4
    assert ranges(Catalog(history.archive).choose_timeline()) == [(30, 35)]
    history.archive.read_base(base, pieces.append)
    assert b"".join(pieces) == content


@ON_S3
def test_a_listing_of_several_pages_is_complete(s3):
    history, count = History(open_store(s3.url("pages"))), 1100
    history.base(5)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(history.segment, *[range(6, 6 + count)] * 2))
    assert sorted(history.archive.segment_indexes(history.id, 50)) == list(range(51, 6 + count))
    assert read_moment(history.catalog()) == (5, history.entries(6, 5 + count))
    history.store.delete(names.segment_name(history.id, 1050))
    assert ranges(history.catalog()) == [(5, 1049)]


@ON_S3
def test_an_aborted_upload_leaves_no_parts(s3):
    upload = open_store(s3.url("parts")).upload("t/base/1")
    for _ in range(6):
        upload.write(bytes(PART_BYTES // 2))
    assert "parts/t/base/1" in s3.unfinished_uploads()
    upload.abort()
    assert "parts/t/base/1" not in s3.unfinished_uploads()


@ON_S3
def test_a_wrong_secret_and_a_missing_bucket_are_named(s3, monkeypatch):
    with pytest.raises(StoreError, match="NoSuchBucket"):
        open_store(s3.url("a", "other")).folders()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "a-wrong-secret")
    with pytest.raises(StoreError, match=r"cannot write probe to s3://backup/a.*SignatureDoesNotMatch"):
        check_conditional_creation(open_store(s3.url("a")))


def test_a_store_that_overwrites_is_noticed(monkeypatch):
    store = MemoryStore()
    monkeypatch.setattr(store, "create", lambda *_: True)
    with pytest.raises(StoreError, match="overwrites existing files"):
        check_conditional_creation(store)


# ---- directories


def test_a_directory_is_private_whatever_the_umask(tmp_path):
    before = os.umask(0)
    try:
        history = History(open_store(str(tmp_path)))
        history.base(5, v2_data=b"v2")
        history.segment(6, 7)
    finally:
        os.umask(before)
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in tmp_path.rglob("*")}
    assert modes == {(True, 0o700), (False, 0o600)}


def test_a_missing_root_is_never_created_and_is_not_empty_for_a_member(tmp_path):
    tool = open_store(str(tmp_path / "unmounted"))
    member = open_store(tool.url, must_exist=True)
    for attempt in (
        lambda: tool.create("probe", b""),
        lambda: tool.upload("t/base/1"),
        lambda: member.read("t/timeline.json"),
        lambda: list(member.sizes("t/log")),
        member.folders,
    ):
        with pytest.raises(StoreError, match=r"unmounted does not exist\. Mount its disk"):
            attempt()
    assert tool.folders() == []
    assert not list(tmp_path.iterdir())


def test_a_file_in_place_of_the_directory_is_named(tmp_path):
    (tmp_path / "file").touch()
    store = open_store(str(tmp_path / "file"))
    for attempt in (store.folders, lambda: store.create("t/a", b"")):
        with pytest.raises(StoreError, match=r"/file.*: not a directory"):
            attempt()


class Disk:
    """Follows the syncs under a directory, and records what a crash could leave at each of them.

    A state maps names to contents. Names and contents reach the disk independently, at the latest when they
    are synced.
    """

    def __init__(self, root, monkeypatch):
        self.states = []
        self._root = root
        self._contents = {}  # by inode
        self._names = {}  # by directory
        monkeypatch.setattr(fsync, "sync_data", self._sync_data)
        monkeypatch.setattr(fsync, "sync_path", self._sync_directory)

    def after_power_loss(self, directory=None):
        state = {}
        for path, inode in self._names.get(directory or self._root, {}).items():
            state |= self.after_power_loss(path) if path.is_dir() else self._synced(path, inode)
        return state

    def _record(self):
        files = [path for path in self._root.rglob("*") if path.is_file()]
        killed = {str(path.relative_to(self._root)): path.read_bytes() for path in files}
        only_names = {
            name: data for path in files for name, data in self._synced(path, path.stat().st_ino).items()
        }
        self.states += [killed, only_names, self.after_power_loss()]

    def _synced(self, path, inode):
        return {str(path.relative_to(self._root)): self._contents.get(inode, b"")}

    def _sync_data(self, descriptor):
        self._record()
        inode = os.fstat(descriptor).st_ino
        (path,) = [path for path in self._root.rglob("*") if path.stat().st_ino == inode]
        self._contents[inode] = path.read_bytes()

    def _sync_directory(self, directory):
        self._record()
        self._names[directory] = {path: path.stat().st_ino for path in directory.iterdir()}


def steps_of_an_archive(history):
    """Write and prune an archive. Yield the newest revision after each step."""
    yield history.base(5).revision
    yield history.segment(6, 10).revision_after
    yield history.segment(11, 15).revision_after
    yield history.base(15, v2_data=b"v2").revision
    prune(history.archive, history.id, back_to(20))
    yield 15


def check_restorable(store, revision_min):
    catalog = History(store).catalog()
    for span in catalog.spans():
        for revision in range(span.first.revision, span.last.revision + 1):
            read_moment(catalog, revision=revision)
    assert not catalog.problems
    assert not revision_min or catalog.choose().revision >= revision_min


def test_a_crash_or_a_power_loss_at_each_step_keeps_what_was_confirmed(tmp_path, monkeypatch):
    disk, confirmed = Disk(tmp_path, monkeypatch), 0
    for revision in steps_of_an_archive(History(open_store(str(tmp_path)))):
        while disk.states:
            check_restorable(MemoryStore(disk.states.pop()), confirmed)
        confirmed = revision
        check_restorable(MemoryStore(disk.after_power_loss()), confirmed)
    assert confirmed == 15


def test_a_full_disk_at_each_step_is_an_error_and_damages_nothing(tmp_path, monkeypatch):
    def sync(_target):
        if next(syncs) == failing:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(fsync, "sync_data", sync)
    monkeypatch.setattr(fsync, "sync_path", sync)
    errors = []
    for failing in itertools.count():
        store, syncs, confirmed = open_store(str(tmp_path / str(failing))), itertools.count(), [0]
        try:
            confirmed.extend(steps_of_an_archive(History(store)))
            break
        except StoreError as error:
            errors.append(str(error))
        check_restorable(store, confirmed[-1])
    assert len(errors) > 15
    assert all(error.endswith("no space left on device") for error in errors)
    assert not list(tmp_path.rglob("*.tmp-*"))


# ---- URLs and credentials


@pytest.mark.parametrize(
    ("url", "parts"),
    [
        ("file:///a/b%20c@d", ("file", "", "/a/b c@d", "")),
        ("file://localhost/a", ("file", "", "/a", "")),
        ("./archive", ("file", "", "./archive", "")),
        ("S3://bucket//a/b/\r", ("s3", "bucket", "a/b", "")),
        ("gs://bucket", ("gs", "bucket", "", "")),
        ("az://box/a?endpoint=http://[::1]:9/account/", ("az", "box", "a", "http://[::1]:9/account")),
    ],
)
def test_urls_are_read(url, parts):
    location = parse_url(url)
    assert (location.scheme, location.bucket, location.path, location.endpoint) == parts


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("s3://user:hunter2@bucket/a", "must not contain a user"),
        ("s3://user:hun/ter2?hunter2@bucket", "must not contain a user"),
        ("s3://bucket?endpoint=http://user:hunter2%40127.0.0.1", "must not contain a user"),
        ("s3://bucket?secret_access_key=hunter2", "takes only endpoint and region"),
        ("az://box?hunter2", "takes only endpoint;"),
        ("az://box?endpoint=http://127.0.0.1?sig=hunter2", "endpoint in the backup URL"),
        ("s3://bucket?endpoint=127.0.0.1:9000", "endpoint in the backup URL"),
        ("s3://bucket?endpoint=http://127.0.0.1:99999", "endpoint in the backup URL"),
        ("s3://bucket?region=a&region=b", "twice"),
        ("s3://bucket/a#hunter2", "must not contain '#'"),
        ("s3://bucket/a/../b", "must not contain '#'"),
        ("s3://127.0.0.1:9000/bucket", "needs the name of a bucket"),
        ("s3://", "needs the name of a bucket"),
        ("https://user:hunter2@127.0.0.1/a", "must be file:///DIRECTORY, s3://"),
        ("bucket/folder", "must be file:///DIRECTORY, s3://"),
        ("", "must be file:///DIRECTORY, s3://"),
        ("file://archive", "absolute path"),
        ("file:///a\nb", "control character"),
    ],
)
def test_wrong_urls_are_refused_without_being_repeated(url, problem):
    with pytest.raises(SettingError, match=problem) as caught:
        parse_url(url)
    assert "hunter2" not in str(caught.value)


def test_only_a_directory_works_without_the_extra(tmp_path, monkeypatch):
    for module in ("obstore", "pyrage"):
        monkeypatch.setitem(sys.modules, module, None)
    history = History(open_store(str(tmp_path)))
    history.base(5)
    history.segment(6, 7)
    assert read_moment(history.catalog()) == (5, history.entries(6, 7))
    for attempt in (
        lambda: open_store("s3://bucket?endpoint=http://127.0.0.1"),
        lambda: Recipients(["age1"]),
    ):
        with pytest.raises(SettingError, match=r"needs the package .* install .*obstore.*pyrage"):
            attempt()


class Refusing(http.server.BaseHTTPRequestHandler):
    """Refuses each request, and repeats it in the response."""

    def do_PUT(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.path, self.headers))
        body = (
            f"<Error><Code>Denied</Code><Message>{ACCESS_KEY}</Message><R>{self.headers}</R></Error>".encode()
        )
        self.send_response(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass


@pytest.fixture
def refusing(monkeypatch):
    use_made_up_keys(monkeypatch)
    with http.server.HTTPServer(("127.0.0.1", 0), Refusing) as server:
        server.requests = []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


class LosingResponses(Refusing):
    """Creates files like S3, but reports an error after each creation."""

    def do_PUT(self):
        data = self.rfile.read(int(self.headers["Content-Length"]))
        if "If-None-Match" not in self.headers:
            self.server.files[self.path] = data
            self.respond(200)
        elif self.path in self.server.files:
            self.server.requests.append(self.path)
            self.respond(412)
        else:
            self.server.files[self.path] = data
            self.respond(500)

    def do_GET(self):
        data = self.server.files[self.path]
        self.respond(206, data, {"Content-Range": f"bytes 0-{len(data) - 1}/{len(data)}"})

    def do_DELETE(self):
        del self.server.files[self.path]
        self.respond(204)

    def respond(self, status, body=b"", headers=()):
        self.send_response(status)
        for name, value in {"ETag": "1", "Content-Length": len(body), **dict(headers)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def test_a_creation_that_the_library_repeats_is_recognized_as_our_own(refusing):
    refusing.RequestHandlerClass, refusing.files = LosingResponses, {}
    store = open_store(f"s3://bucket/folder?endpoint=http://127.0.0.1:{refusing.server_port}&region=any")
    check_conditional_creation(store)
    history = History(store)
    header, manifest = history.segment(1, 5), history.base(5)
    assert len(refusing.requests) == 4, "the probe, the timeline, the segment and the manifest"
    assert history.archive.read_segment(history.id, 1) == (header, history.entries(1, 5))
    history.archive.check_base(manifest)


GOOGLE_ACCOUNT = {"disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
AZURE = {"AZURE_STORAGE_ACCOUNT_NAME": "account"}


@pytest.mark.parametrize(
    ("scheme", "variables"),
    [
        ("s3", {"AWS_SESSION_TOKEN": SECRET_KEY}),
        ("s3", {"AWS_ENDPOINT_URL_S3": "{endpoint}/other", "AWS_ENDPOINT_URL": "{endpoint}/other"}),
        ("gs", {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(GOOGLE_ACCOUNT)}),
        ("az", AZURE | {"AZURE_STORAGE_ACCOUNT_KEY": base64.b64encode(SECRET_KEY.encode()).decode()}),
        ("az", AZURE | {"AZURE_STORAGE_SAS_KEY": f"sv=1&sig={SECRET_KEY}"}),
    ],
)
def test_each_cloud_is_asked_conditionally_and_errors_hide_credentials(
    refusing, monkeypatch, scheme, variables
):
    endpoint = f"http://127.0.0.1:{refusing.server_port}"
    for name, value in variables.items():
        monkeypatch.setenv(name, value.replace("{endpoint}", endpoint))
    with pytest.raises(StoreError, match=r"cannot write name to .*403 Forbidden.*Denied") as caught:
        open_store(f"{scheme}://bucket/folder?endpoint={endpoint}").create("name", b"data")
    shown = "".join(traceback.format_exception(caught.value))
    assert [secret for secret in (ACCESS_KEY, SECRET_KEY, "Signature") if secret in shown] == []
    ((path, headers),) = refusing.requests
    assert path.replace("%2F", "/").startswith("/bucket/folder/name")
    assert headers["If-None-Match"] == "*" or headers["x-goog-if-generation-match"] == "0"


def test_the_endpoint_may_come_from_the_environment(refusing, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{refusing.server_port}")
    monkeypatch.setenv("AWS_REGION", "north-1")
    store = open_store("s3://bucket")
    assert store._store.config["endpoint"] == os.environ["AWS_ENDPOINT_URL"]  # before any request
    with pytest.raises(StoreError, match="403 Forbidden"):
        store.create("name", b"data")
    assert "/north-1/" in refusing.requests[0][1]["Authorization"]


def test_keys_lose_line_ends_and_must_not_have_quotes(refusing, monkeypatch):
    url = f"s3://bucket?endpoint=http://127.0.0.1:{refusing.server_port}"
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", f"{ACCESS_KEY}\r\n")
    with pytest.raises(StoreError, match="403 Forbidden"):
        open_store(url).create("name", b"data")
    assert f"Credential={ACCESS_KEY}/" in refusing.requests[0][1]["Authorization"]
    for key, cause in (("two\nlines", "contains a control character"), ('"key"', "has quotes around it")):
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", key)
        with pytest.raises(SettingError, match=f"AWS_ACCESS_KEY_ID {cause}"):
            open_store(url)


def test_external_account_credentials_are_refused_with_the_cause(refusing, monkeypatch, tmp_path):
    (tmp_path / "google.json").write_text('{"type": "external_account"}')
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "google.json"))
    monkeypatch.setenv("GOOGLE_BASE_URL", f"http://127.0.0.1:{refusing.server_port}")
    with pytest.raises(SettingError, match="external_account are not supported; use a service account"):
        open_store("gs://bucket")


class Answering(Refusing):
    """Answers as S3 would, but only if the thread that waits lets this one run."""

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b"<R><UploadId>1</UploadId><ETag>1</ETag><Deleted><Key>a</Key></Deleted></R>"
        if "delete" in self.path:
            body = b"<R><Deleted><Key>a</Key></Deleted></R>"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", "1")
        self.end_headers()
        time.sleep(0.005)  # the body is awaited in a call of its own
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = answer  # noqa: N815


def test_other_threads_run_while_a_request_waits(refusing):
    """Otherwise a slow store would stop a member's event loop."""
    refusing.RequestHandlerClass = Answering
    store = open_store(f"s3://bucket?endpoint=http://127.0.0.1:{refusing.server_port}")
    assert store.create("a", b"data")
    assert store.read("a").startswith(b"<R>")
    assert (store.folders(), list(store.files("t"))) == ([], [])
    store.delete("a")
    upload = store.upload("a")
    for _ in range(4):
        upload.write(bytes(PART_BYTES))
    upload.finish()

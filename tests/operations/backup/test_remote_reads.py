"""Restores from an object store that is slow, fails for a while, or has a private CA."""

import itertools
import ssl
import threading
from array import array
from contextlib import closing

import pytest

from etcdpy.operations.backup import retrying_store, threads
from etcdpy.operations.backup.errors import SettingError, StoreError, UnavailableError
from etcdpy.operations.backup.store import open_store
from etcdpy.testing.ports import free_ports
from tests.operations.backup.drill import backup_json, run_utl
from tests.operations.backup.s3_mock import serving
from tests.operations.backup.s3_server import use_made_up_keys
from tests.support.pki import Authority

pytestmark = pytest.mark.land


@pytest.fixture(autouse=True)
def quick_retries(tmp_path, monkeypatch):
    use_made_up_keys(monkeypatch)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("etcdpy.operations.backup.object_store.RETRIES", {"max_retries": 0})
    monkeypatch.setattr(retrying_store, "PAUSE_S_MIN", 0.001)
    monkeypatch.setattr(retrying_store, "NOTICE_S", 3600.0)


@pytest.fixture
def server(recording, tmp_path):
    root = tmp_path / "archive"
    recording.write(root, until="leases")
    with serving(files_in(root)) as one:
        yield one


def files_in(root):
    return {str(one.relative_to(root)): one.read_bytes() for one in root.rglob("*") if one.is_file()}


@pytest.mark.release
def test_a_restore_retries_each_request(server, recording):
    statuses = {}
    server.before = lambda name: next(statuses.setdefault(name, itertools.cycle((503, 429, None))))
    done = run_utl("backup", "restore", server.url, "--data-dir=new")
    assert f"Restored revision {recording.points['leases'].mark.revision} " in done.output, done.errors
    assert done.errors.count("retrying for up to 2m0s") == 1


@pytest.mark.parametrize(("status", "gives_up"), [(503, True), (403, False)])
def test_a_restore_gives_up_after_the_stated_time_or_when_it_is_refused(server, tmp_path, status, gives_up):
    server.before = lambda name: status if "/log/" in name else None
    done = run_utl("backup", "restore", server.url, "--data-dir=new", "--retry-timeout=50ms")
    assert (done.code, "gave up after 50ms" in done.errors) == (1, gives_up)
    assert str(status) in done.errors
    assert not (tmp_path / "new").exists()


def test_a_restore_does_not_call_a_segment_unused_because_its_first_read_failed(server, recording, tmp_path):
    recording.write(tmp_path / "with later bases")
    server.files = files_in(tmp_path / "with later bases")
    first = min(name for name in server.files if "/log/" in name)
    statuses = [403]
    server.before = lambda name: statuses.pop() if name.endswith(first) and statuses else None
    done = run_utl("backup", "restore", server.url, "--data-dir=new")
    assert done.code == 0, done.errors
    assert f"Warning: cannot read {first}" in done.output
    assert "it was not used" not in done.output


def test_a_server_that_is_down_is_worth_retrying():
    with pytest.raises(UnavailableError):
        open_store(f"s3://bucket?endpoint=http://127.0.0.1:{free_ports(1)[0]}&region=any").folders()


def test_segments_are_read_at_the_same_time(server):
    def meet(name):
        """Once the base is read, let the reads of two segments wait for each other."""
        if name in waiting and any("/base/" in one and "-" in one for one in server.requests):
            waiting.remove(name)
            both.wait()

    waiting = [name for name in sorted(server.files) if "/log/" in name][-2:]
    server.before, both = meet, threading.Barrier(2, timeout=60)
    assert backup_json("restore", server.url, "--data-dir=new", "--retry-timeout=0")["warnings"] == []
    assert (waiting, both.broken) == ([], False)


def test_reading_ahead_is_bounded_and_hides_the_errors_of_unused_files():
    def read(key):
        started.append(key)
        return 1 / (key - 3)

    for size, count in ((0, threads.AHEAD_FILES_MAX), (threads.AHEAD_BYTES_MAX // 5, 5), (1 << 40, 1)):
        started = []
        ahead = threads.ReadAhead(read, array("Q", range(1000)), lambda _, size=size: size)
        assert ahead.get(1) == -0.5
        ahead.close()
        for thread in threading.enumerate():
            if thread.name == "backup-read":
                thread.join()
        assert sorted(started) == list(range(1, 1 + count))


def test_reading_ahead_reuses_its_threads_and_accepts_keys_that_are_skipped_or_not_listed():
    def read(key):
        readers.add(threading.current_thread())
        return key

    readers, wanted = set(), [1, *range(2, 200, 2), 201, 500, 998, 1001]
    with closing(threads.ReadAhead(read, range(2, 1000, 2))) as ahead:
        assert list(map(ahead.get, wanted)) == wanted
    assert 1 < len(readers) <= threads.AHEAD_FILES_MAX + 1


def test_a_private_ca_is_named_and_can_be_trusted(tmp_path, monkeypatch):
    authority, tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    identity = authority.server()
    tls.load_cert_chain(identity.cert, identity.key)
    with serving({"a/b": b""}, tls) as server:
        with pytest.raises(StoreError, match=r"certificate.*UnknownIssuer.*AWS_CA_BUNDLE") as caught:
            open_store(server.url).folders()
        assert not isinstance(caught.value, UnavailableError)
        monkeypatch.setenv("AWS_CA_BUNDLE", "bundle.pem")
        with pytest.raises(SettingError, match=r"AWS_CA_BUNDLE: cannot read bundle\.pem"):
            open_store(server.url)
        pem = authority.ca.read_text()
        for text, encoding in ((pem, "ascii"), ("# CA\r\n" + pem.replace("\n", "\r\n"), "utf-16")):
            (tmp_path / "bundle.pem").write_bytes(text.encode(encoding))
            assert open_store(server.url).folders() == ["a"]
        (tmp_path / "bundle.pem").write_text(pem[:100])
        with pytest.raises(SettingError, match="does not contain valid certificates"):
            open_store(server.url)

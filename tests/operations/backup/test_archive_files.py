"""The files of an archive return what was written, and every kind of damage is named."""

import codecs
import hashlib
import json
import random
import threading
import tracemalloc
from compression import zstd

import pyrage
import pytest

from etcdpy.operations.backup import documents, names
from etcdpy.operations.backup.archive import PIECE_ENTRIES, Archive
from etcdpy.operations.backup.archiver.backlog import BATCH_BYTES, ENTRY_BYTES
from etcdpy.operations.backup.archiver.environment import ArchiverLimits
from etcdpy.operations.backup.encryption import Identities, Recipients
from etcdpy.operations.backup.errors import (
    DamagedError,
    NewerFormatError,
    SettingError,
    StoreError,
    WrongKeyError,
)
from etcdpy.operations.backup.format import Anchor, Mark
from etcdpy.operations.backup.retention import prune
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import raft_internal_pb2, rpc_pb2
from etcdpy.raft.messages import Entry, EntryType
from tests.operations.backup.archives import History, back_to, with_checksum
from tests.support.backups import generate_identity
from tests.support.tiers import sized

pytestmark = pytest.mark.land

PRIVATE, PUBLIC = generate_identity()
OTHER_PRIVATE, OTHER_PUBLIC = generate_identity()
ENCRYPTED = {"recipients": Recipients([PUBLIC]), "identities": Identities([PRIVATE])}
NOISE = random.Random(1).randbytes(1 << 20)


@pytest.fixture(params=["plain", "encrypted"])
def keys(request):
    return ENCRYPTED if request.param == "encrypted" else {}


def small(**keys):
    history = History(**keys)
    history.base(5, v2_data=b"v2 value")
    history.log(6, 9, 2)
    return history


def read_file(archive, timeline_id, name):
    """Read one of the files of `small`."""
    if "/log/" in name:
        return archive.read_segment(timeline_id, int(name[-20:]))
    if name.endswith("timeline.json"):
        return archive.read_timeline(timeline_id)
    manifest, pieces = archive.read_manifest(timeline_id, 5), []
    if name.endswith(".json"):
        return manifest
    if name.endswith(".v2"):
        return archive.read_v2(manifest)
    archive.read_base(manifest, pieces.append)
    return b"".join(pieces)


def test_entries_of_all_kinds_are_read_back(keys):
    history = History(**keys)
    entries = [Entry(1, 7, EntryType.CONF_CHANGE, b"\n\0"), Entry(2, 8, data=NOISE * 2), Entry(1 << 62, 9)]
    arguments = {"revision_before": 3, "previous": None, "release": "1.0", "lease_ttl_min_s": 2}
    header = history.archive.write_segment(history.id, entries, marks=[Mark(9, 4, 5, True)], **arguments)
    assert history.archive.read_segment(history.id, 7) == (header, entries)
    assert (header.anchor, header.last_term, header.revision_after) == (Anchor.of(entries[1]), 1 << 62, 4)


@pytest.mark.parametrize("count", [PIECE_ENTRIES, PIECE_ENTRIES + 1, 2 * PIECE_ENTRIES])
def test_entries_that_are_packed_in_pieces_are_read_back(keys, count):
    history = History(**keys)
    header = history.segment(1, count, [Mark(count, count, 0)])
    assert history.archive.read_segment(history.id, 1) == (header, history.entries(1, count))


def test_the_largest_segment_with_a_mark_for_each_entry_is_read():
    history, count = History(), 2 * ArchiverLimits().segment_bytes // (ENTRY_BYTES + BATCH_BYTES)
    first = 1 << 60  # for the longest numbers
    marks = [Mark(number, number, number) for number in range(first, first + count)]
    header = history.segment(first, first + count - 1, marks)
    assert history.archive.read_header(history.id, first) == header


def test_the_second_writer_of_a_name_gets_the_file_of_the_first(keys):
    history = History(**keys)
    first = history.segment(6, 9), history.base(5, v2_data=b"v2")
    files = dict(history.store.contents)
    assert (history.segment(6, 20), history.base(5, v2_data=b"v2")) == first
    assert history.store.contents == files


def test_every_truncation_and_flipped_bit_is_named(keys):
    history = small(**keys)
    files = history.store.contents
    for name, data in list(files.items()):
        end = len(data) - name.endswith(".json")  # the line end is no part of the content
        for position in {*range(0, end, sized(23, 1)), end - 1}:
            flipped = data[:position] + bytes([data[position] ^ 1 << position % 8]) + data[position + 1 :]
            for files[name] in (data[:position], flipped, data + b"x"):
                with pytest.raises(DamagedError) as caught:
                    read_file(history.archive, history.id, name)
                assert caught.value.name == name
        files[name] = data


def test_missing_swapped_and_foreign_files_are_named(keys):
    history = small(**keys)
    files = history.store.contents
    foreign = small(timeline_id="00000000000000bb", salt=b"other", **keys).store.contents
    for name, data in list(files.items()):
        others = [one for one in (*files.values(), *foreign.values()) if one != data]
        for other in [*others, b"<html>", b"[1]", b"null", b"[" * 100_000, None]:
            files[name] = other
            if other is None:
                del files[name]
            with pytest.raises(DamagedError) as caught:
                read_file(history.archive, history.id, name)
            assert caught.value.name == name
        files[name] = data


def test_a_base_under_the_name_of_another_index_is_refused():
    history = History()
    manifest = history.base(5)
    history.store.contents[names.manifest_name(history.id, 9)] = history.store.contents[manifest.name]
    with pytest.raises(DamagedError, match=f"is in the wrong place: it was written as {manifest.name}"):
        history.archive.read_manifest(history.id, 9)


def test_a_newer_format_is_refused_by_name_and_not_pruned(monkeypatch):
    history = small()
    history.base(9)
    with monkeypatch.context() as newer:
        newer.setattr(documents, "FORMAT", 2)
        name = history.segment(10, 11).name
    with pytest.raises(NewerFormatError, match=f"{name} has format 2, and this release reads format 1"):
        history.catalog().choose()
    with pytest.raises(NewerFormatError):
        prune(history.archive, history.id, back_to(100))
    assert history.store.counts["delete"] == 0


def test_a_manifest_needs_each_of_its_fields():
    history = History()
    name = history.base(5).name
    fields = json.loads(history.store.contents[name])
    for missing in sorted(fields.keys() - {"checksum", "damage", "retention_s", "has_data"}):
        rest = {one: value for one, value in fields.items() if one != missing}
        history.store.contents[name] = json.dumps(with_checksum(rest)).encode()
        with pytest.raises(DamagedError):
            history.archive.read_manifest(history.id, 5)


def test_documents_survive_editors_and_may_get_new_fields():
    history = History()
    name = names.timeline_name(history.id)
    fields = with_checksum(json.loads(history.store.contents[name]) | {"added": [1]})
    history.store.contents[name] = (
        codecs.BOM_UTF8 + json.dumps(fields, indent=2).replace("\n", "\r\n").encode()
    )
    assert history.archive.read_timeline(history.id) == history.timeline


def test_an_anchor_does_not_depend_on_values():
    def anchor(request_id, value):
        request = raft_internal_pb2.InternalRaftRequest(put=rpc_pb2.PutRequest(key=b"pin", value=value))
        request.header.ID = request_id
        return Anchor.of(Entry(2, 7, data=request.SerializeToString()))

    assert anchor(1, b"1234") == anchor(1, b"9999") != anchor(2, b"1234")


# ---- bases


@pytest.mark.parametrize("operation", ["upload", "read", "create"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_failed_base_is_complete_or_not_listed(keys, operation, when):
    history = History(**keys)

    def fail(found, _name):
        if found == operation:
            raise StoreError("timed out")

    setattr(history.store, when, fail)
    with pytest.raises(StoreError, match="timed out"):
        history.base(5)
    setattr(history.store, when, None)
    assert "backup-encryption" not in [thread.name for thread in threading.enumerate()]
    bases = history.catalog().bases
    assert len(bases) == ((operation, when) == ("create", "after"))
    for base in bases:
        history.archive.check_base(base)
    assert len(history.store.contents) == 1 + (operation == "create") + len(bases)


def test_a_base_that_arrives_damaged_gets_no_manifest():
    history = History()

    def damage(operation, name):
        if operation == "upload":
            history.store.contents[name] = history.store.contents[name][:-1]

    history.store.after = damage
    with pytest.raises(DamagedError, match="truncated"):
        history.base(5)
    assert len(history.store.contents) == 1


@pytest.mark.parametrize("content", [[b"short"], [NOISE] * 8], ids=["short", "long"])
def test_errors_of_the_store_and_of_the_reader_pass_through_encryption(keys, content, monkeypatch):
    def fail(_data):
        raise OSError(28, "full")

    history = History(**keys)
    with pytest.raises(OSError, match="full"):
        history.archive.read_base(history.base(5, content=content), fail)
    upload = history.store.upload("x")
    monkeypatch.setattr(upload, "write", fail)
    monkeypatch.setattr(history.store, "upload", lambda _name: upload)
    with pytest.raises(OSError, match="full"):
        history.base(6, content=content)


@pytest.mark.release
@pytest.mark.parametrize(
    ("keys", "block"), [(ENCRYPTED, NOISE), ({}, bytes(1 << 20))], ids=["noise", "zeros"]
)
def test_a_base_is_streamed(keys, block, tmp_path):
    history, count, digest = History(open_store(str(tmp_path)), **keys), sized(24, 500), hashlib.sha256()
    tracemalloc.start()
    try:
        history.archive.read_base(history.base(5, content=[block] * count), digest.update)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 16 << 20
    assert digest.digest() == hashlib.sha256(block * count).digest()


# ---- keys


def test_each_recipient_can_read_with_standard_tools_and_nobody_else():
    history = small(recipients=Recipients([f"{PUBLIC}, {OTHER_PUBLIC}"]))
    packed = {name: data for name, data in history.store.contents.items() if not name.endswith(".json")}
    assert len(packed) == 4
    for name, data in packed.items():
        body = data.partition(b"\n")[2] if "/log/" in name else data
        assert b"value" not in data
        for private in (PRIVATE, OTHER_PRIVATE):
            assert b"value" in zstd.decompress(
                pyrage.decrypt(body, [pyrage.x25519.Identity.from_str(private)])
            )
            read_file(Archive(history.store, identities=Identities([private])), history.id, name)
        with pytest.raises(WrongKeyError, match=f"{name} is encrypted for .*{PUBLIC}.*--identity"):
            read_file(history.archive, history.id, name)
        stranger, public = generate_identity()
        with pytest.raises(WrongKeyError, match=f"belong to {public}"):
            read_file(Archive(history.store, identities=Identities([stranger])), history.id, name)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_identity_files_as_editors_save_them(tmp_path, encoding):
    path = tmp_path / "key.txt"
    path.write_bytes(f"# public key: {PUBLIC}\r\n\r\n {OTHER_PRIVATE} \r\n{PRIVATE}".encode(encoding))
    history = small(recipients=Recipients([f'"{PUBLIC}"\r']), identities=Identities.from_files([path]))
    assert history.archive.read_segment(history.id, 6)[1] == history.entries(6, 7)


def test_the_last_of_a_thousand_keys_in_a_file_is_found(tmp_path):
    entry = "# created: 2026-01-31T14:05:00+01:00\n# public key: {}\n{}\n".format
    (tmp_path / "keys").write_text(entry(OTHER_PUBLIC, OTHER_PRIVATE) * 999 + entry(PUBLIC, PRIVATE))
    Identities.from_files([tmp_path / "keys"]).check("name", [PUBLIC])


def test_wrong_keys_are_refused_without_being_repeated(tmp_path):
    def from_file(text):
        (tmp_path / "key").write_text(text)
        return Identities.from_files([tmp_path / "key"])

    for attempt, problem in [
        (lambda: Recipients([PRIVATE]), "is a private key"),
        (lambda: Recipients(['""\r']), "is not a public age key"),
        (lambda: Recipients([PRIVATE[5:]]), "is not a public age key"),
        (lambda: Recipients([PUBLIC, PUBLIC[:-1]]), "recipient 2 has a wrong"),
        (lambda: from_file(PRIVATE[:-1]), "line 1 of the identity file .* is not a valid private"),
        (lambda: from_file(PUBLIC), "is a public key"),
        (lambda: from_file("# nothing\n"), "contains no key"),
        (lambda: from_file("age-encryption.org/v1\n"), "is encrypted"),
        (lambda: Identities.from_files([tmp_path / PRIVATE]), "not the key itself"),
        (lambda: Identities.from_files([tmp_path]), "is a directory"),
    ]:
        with pytest.raises(SettingError, match=problem) as caught:
            attempt()
        assert PRIVATE[20:40] not in str(caught.value)

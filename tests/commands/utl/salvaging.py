"""Data directories for the tests of `etcdpyutl salvage`, ways to damage them, and what a member serves."""

import asyncio
import base64
import errno
import json
import os
import shutil
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest import mock

from etcdpy import embed
from etcdpy.api.callbacks import result_of
from etcdpy.api.v2.extension import encode_entry as encode_v2
from etcdpy.api.v2.store.rows import read_rows
from etcdpy.client import Client
from etcdpy.config.settings import Config
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.raft import codec
from etcdpy.raft.messages import Entry, EntryType, HardState
from etcdpy.server.apply.requests import encode_request
from etcdpy.server.disk.log_writer import snapshot_record
from etcdpy.state.auth import passwords
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from tests.damage.pages import Image

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.commands.utl.conftest import Utl

DATABASE = "member/snap/db"
PASSWORD = "secret"
LEASE = 0x1122_3344_5566_7788
LONG_KEY = b"long/" + b"k" * 1_200


def request(kind: str, message: Any, user: str = "root", auth_revision: int = 1 << 20) -> bytes:
    """Return the data of a log entry. By default, it passes the permission checks."""
    return encode_request(kind, message.SerializeToString(), 1, user, auth_revision)


def put(key: bytes, value: bytes, **fields: Any) -> bytes:
    return request("put", pb.PutRequest(key=key, value=value, **fields))


def delete(key: bytes, range_end: bytes = b"") -> bytes:
    return request("delete_range", pb.DeleteRangeRequest(key=key, range_end=range_end))


def put_if(key: bytes, **compare: Any) -> bytes:
    operation = pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"compared"))
    compare["key"] = compare.pop("compared")
    return request("txn", pb.TxnRequest(compare=[pb.Compare(**compare)], success=[operation]))


def put_v2(path: str, value: str) -> bytes:
    return encode_v2(Request(Method="PUT", Path=f"/1{path}", Val=value), 1)


def accounts() -> list[bytes]:
    """Return the entries that add `root`, and `ann` who may read the prefix `key/`, and enable auth."""
    hashed = passwords.encode_hash(passwords.hash_password(PASSWORD.encode(), passwords.COST_MIN))
    permission = {"key": b"key/", "range_end": b"key0"}
    return [
        request("auth_user_add", pb.AuthUserAddRequest(name="root", hashedPassword=hashed)),
        request("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root")),
        request("auth_user_add", pb.AuthUserAddRequest(name="ann", hashedPassword=hashed)),
        request("auth_role_add", pb.AuthRoleAddRequest(name="reader")),
        request(
            "auth_role_grant_permission", pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission)
        ),
        request("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="ann", role="reader")),
        request("auth_enable", pb.AuthEnableRequest()),
    ]


def append(
    data: Path, entries: Sequence[bytes], *, later_terms: int = 0, kind: EntryType = EntryType.NORMAL
) -> None:
    """Append entries to a stopped member's log, without committing them."""
    layout = resolve_layout(str(data), "")
    member = read_member(layout)
    mark = wal.SnapshotRecord(0, 0, None) if member.snapshot is None else snapshot_record(member.snapshot)
    log, _ = wal.Log.open(layout.wal_dir, mark)
    term = member.hard_state.term + later_terms
    first = log.last_index + 1
    encoded = [
        (index, codec.encode_entry(Entry(term, index, kind, entry)))
        for index, entry in enumerate(entries, first)
    ]
    log.append(
        encoded,
        codec.encode_hard_state(HardState(term, member.hard_state.vote, member.hard_state.commit)),
        sync=True,
    )
    log.close()


@dataclass
class Served:
    """The state of a running member."""

    revision: int
    compact_revision: int
    keys: dict[bytes, KeyValue]
    leases: dict[int, int]
    is_auth_enabled: bool
    users: dict[bytes, bytes]
    roles: dict[bytes, bytes]
    v2: dict[str, str | None]

    def content(self) -> Served:
        return replace(self, revision=0, compact_revision=0)


def serve(data: Path, *, snapshot: Path | None = None, **settings: Any) -> Served:
    """Run a member until it has applied its log. With `snapshot`, also compact and save a snapshot."""

    def maintain(endpoint: str, has_auth: bool, revision: int) -> None:
        assert snapshot is not None
        login: dict[str, Any] = {"user": "root", "password": PASSWORD} if has_auth else {}
        with Client(endpoint, **login) as client:
            client.put("one more", "write")
            client.compact(revision + 1, physical=True)
            client.save_snapshot(snapshot)

    async def run() -> Served:
        config = replace(Config.for_test(data), unsafe_no_fsync=True, **settings)
        async with embed.member(config) as server:
            state = server.member.state
            await result_of(state.backend.flush)
            records = map(KeyValue.FromString, state.store.range(b"\0", b"\0").kvs)
            served = Served(
                state.store.revision,
                state.store.compact_revision,
                {record.key: record for record in records},
                {lease.id: lease.ttl for lease in state.lessor.leases()},
                state.auth.is_enabled,
                dict(state.backend.items(Bucket.AUTH_USERS)),
                dict(state.backend.items(Bucket.AUTH_ROLES)),
                {node.path: node.value for node in read_rows(state.backend)[1]},
            )
            if snapshot is not None:
                await asyncio.to_thread(
                    maintain, server.client_urls[0], served.is_auth_enabled, served.revision
                )
            return served

    return asyncio.run(run())


def apply(data: Path, entries: Sequence[bytes], **settings: Any) -> Served:
    append(data, entries)
    return serve(data, **settings)


def fill(data: Path) -> None:
    """Create a member with history, a compaction, large and long keys, leases, users and v2 keys."""
    serve(data)
    leases = [request("lease_grant", pb.LeaseGrantRequest(ID=LEASE + n, TTL=9000 + n)) for n in range(300)]
    first = [put(b"key/%03d" % n, b"first of %03d" % n + bytes(60)) for n in range(300)]
    removed = [delete(b"key/010", b"key/030")]
    served = apply(data, [*accounts(), *leases, *first, *removed, put_v2("/old/a", "first v2 value")])
    apply(
        data,
        [
            request("compaction", pb.CompactionRequest(revision=served.revision)),
            *(put(b"key/%03d" % n, b"second of %03d" % n + bytes(60)) for n in range(0, 300, 3)),
            *(delete(b"key/%03d" % n) for n in range(40, 300, 20)),
            put(b"leased", b"held", lease=LEASE),
            put(b"large", b"large value " * 2_000),
            put(LONG_KEY, b"value of the long key"),
            put_v2("/old/b", "second v2 value"),
        ],
        snapshot_count=50,
    )


def segment(data: Path) -> Path:
    return max((data / "member/wal").glob("*.wal"))


def copy(original: Path, target: Path) -> Path:
    """Copy a data directory, without its lock files and the preallocated end of its log."""

    def copy_file(source: str, destination: str) -> None:
        with open(source, "rb") as file, open(destination, "wb") as output:
            output.write(file.read(2 << 20) if source.endswith(".wal") else file.read())

    ignore = shutil.ignore_patterns("*lock", "*.tmp")
    return shutil.copytree(original, target, ignore=ignore, copy_function=copy_file)


def image_of(data: Path) -> Image:
    return Image((data / DATABASE).read_bytes())


def overwrite(path: Path, offset: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(content)


def replace_in(path: Path, old: bytes, new: bytes) -> None:
    content = path.read_bytes()
    assert old in content
    path.write_bytes(content.replace(old, new))


def zero_pages(data: Path, *tables: str, containing: bytes = b"") -> None:
    """Zero the leaves of some tables that contain a text."""
    image = image_of(data)
    numbers = [page.number for table in tables for page in image.pages[table]]
    numbers = [number for number in numbers if containing in image.content(number)]
    assert numbers
    for number in numbers:
        overwrite(data / DATABASE, number * image.page_bytes, bytes(image.page_bytes))


@contextmanager
def unreadable(path: Path, start: int, end: int) -> Iterator[None]:
    """Make each `pread` of a part of a file fail, like a bad sector."""

    def pread(real: Any, descriptor: int, size: int, offset: int) -> bytes:
        if os.path.samestat(os.fstat(descriptor), path.stat()) and offset < end and start < offset + size:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return real(descriptor, size, offset)

    with mock.patch("os.pread", partial(pread, os.pread)):
        yield


@dataclass
class Salvaged:
    """The JSON report of a salvage, and what the new member serves."""

    report: dict[str, Any]
    served: Served

    @property
    def fates(self) -> dict[bytes, str]:
        return {base64.b64decode(one["key"]): one["fate"] for one in self.report["keys"]}

    @property
    def warnings(self) -> str:
        return "\n".join(self.report["warnings"])

    def differences(self, truth: Served) -> set[bytes]:
        keys = self.served.keys
        return {key for key in keys.keys() | truth.keys.keys() if keys.get(key) != truth.keys.get(key)}


def salvage(utl: Utl, data: Path, *flags: str, maintains: bool = False) -> Salvaged:
    """Salvage a directory, and check that it stays unchanged and that the new member works."""

    def files() -> dict[Path, bytes | None]:
        return {path: path.read_bytes() if path.is_file() else None for path in data.rglob("*")}

    before, new = files(), utl.directory / "new"
    shutil.rmtree(new, ignore_errors=True)
    report = json.loads(utl.run_ok("salvage", data, f"--data-dir={new}", "-w", "json", *flags))
    assert files() == before
    assert [path.name for path in new.iterdir()] == ["member"]
    served = serve(new, snapshot=utl.directory / "snapshot.db" if maintains else None)
    assert served.revision == served.compact_revision == report["revision"]
    assert len(served.keys) == report["totalKeys"]
    utl.run_ok("verify", new)
    return Salvaged(report, served)

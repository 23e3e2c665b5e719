"""Writes a data directory and a snapshot with the installed etcdpy, archives them, and reads them."""

import hashlib
import io
import json
import os
import shutil
import socket
import tarfile
import tempfile
import urllib.request
from base64 import b64encode
from pathlib import Path
from typing import Any

import lmdb

from etcdpy.client import Client, CompactedError, KeyValue, NoSpace, from_key, op, prefix, rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage import bolt
from tests.support.programs import candidate_kind
from tests.support.scrape import fetch
from tests.support.server import Server

ROOT = {"user": "root", "password": "secret"}
ALICE = ROOT | {"user": "alice"}
EVERYTHING = from_key(b"\x00")
LONG = b"long/" + b"0123456789" * 150
LEASE_TTL_S = 1_000_000
UNFLUSHED = b"only in the log"
DATABASE = "member/snap/db"
SIZE_HEADER = "ETCDPY.size"
# The records in LMDB's list of tables that are not tables.
NOT_TABLES = (b"tally", b"seal")


def server(directory: Path, *flags: str) -> Server:
    """Return a server for the folder `data` in a directory."""
    return Server(candidate_kind("etcdpy"), directory, ("--enable-v2", "--bcrypt-cost=4", *flags))


def write_all(directory: Path) -> dict[str, Any]:
    """Create `data` and `snapshot.db` in a directory, and return what they contain."""
    data = directory / "data"
    with server(directory, "--snapshot-count=10", "--snapshot-catchup-entries=5") as etcd:
        removed_member = write_flushed_part(etcd)
        with Client(etcd.endpoint, **ROOT) as client:
            client.save_snapshot(directory / "snapshot.db")
        in_snapshot = read_store(etcd)
        etcd.stop()
    with server(directory, "--backend-batch-interval=1h") as etcd:
        with Client(etcd.endpoint, **ROOT) as client:
            write_unflushed_part(client)
        etcd.kill()
    assert UNFLUSHED not in (data / DATABASE).read_bytes(), "the last writes were flushed"
    # Reading a hash may flush, so the release reads a copy.
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(data, Path(copy) / "data")
        with server(Path(copy)) as etcd:
            in_data = read_store(etcd) | read_member(etcd)
    assert in_data["read by alice"] == text(UNFLUSHED), "the release has lost the last writes"
    return {
        "data": in_data,
        "snapshot": in_snapshot,
        "removed member": f"{removed_member:x}",
        "tables": table_sizes(data / DATABASE),
        "snapshot buckets": snapshot_buckets(directory / "snapshot.db"),
    }


def write_flushed_part(etcd: Server) -> int:
    """Write something to every table that is in use. Return the id of a member that was removed."""
    with Client(etcd.endpoint) as client, socket.create_server(("127.0.0.1", 0)) as silent:
        learner = client.member_add([f"http://127.0.0.1:{silent.getsockname()[1]}"], learner=True)
        client.member_remove(learner.id)
        write_keys(client)
        for path, form in (("directory/key", b"value=one"), ("empty", b"dir=true")):
            request = urllib.request.Request(f"http://{etcd.endpoint}/v2/keys/{path}", form, method="PUT")
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).close()
        for user, role in (("root", "root"), ("alice", "reader")):
            client.user_add(user, ROOT["password"])
            client.role_add(role)
            client.user_grant_role(user, role)
        client.role_grant_permission("reader", "read", prefix("history"))
        client.role_grant_permission("reader", "readwrite", LONG)
        raise_alarm(client)
        client.auth_enable()
    return learner.id


def write_keys(client: Client) -> None:
    """Write keys with history before and after a compaction, with leases, and with long names."""
    client.put("deleted early", "gone")
    client.put("history", "compacted")
    client.delete("deleted early")
    client.compact(client.put("history", "oldest").header.revision, physical=True)
    for number in range(4):
        client.put("history", f"version {number}")
    client.put(b"binary\x00\xff", b"\x00\xff")
    for key in (LONG[:480], LONG[:481], LONG, LONG + b"a", LONG):
        client.put(key, f"{len(key)} bytes")
    client.txn([], [op.put("deleted", "one"), op.put("empty", ""), op.delete(LONG + b"a")])
    client.delete("deleted")
    for lease in (1, 2, 3):
        client.grant(LEASE_TTL_S + lease, id=lease)
    client.put("leased", "one", lease=1)
    client.put(LONG + b"leased", "one", lease=1)
    client.put("revoked", "two", lease=2)


def write_unflushed_part(client: Client) -> None:
    """Make changes that depend on the stored ones: the first fails only if the alarm was stored."""
    try:
        client.put("refused", "by the alarm")
    except NoSpace:
        client.disarm()
    client.put("history", UNFLUSHED)
    client.put(LONG, UNFLUSHED, lease=client.grant(LEASE_TTL_S, id=4))
    client.revoke(2)
    client.user_add("bob", None)
    raise_alarm(client)


def raise_alarm(client: Client) -> None:
    member = client.member_list()[0].id
    client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=member, alarm="NOSPACE"))


def read_store(etcd: Server) -> dict[str, Any]:
    """Return what a client sees of the data that snapshots contain."""
    with Client(etcd.endpoint, **ROOT) as client, Client(etcd.endpoint, **ALICE) as alice:
        leases = [client.time_to_live(one, keys=True) for one in sorted(client.leases())]
        status, alarms = client.auth_status(), client.call(rpcs.ALARM, pb.AlarmRequest()).alarms
        return {
            "history": read_history(client),
            "count": client.get(EVERYTHING, count_only=True).count,
            "hash": client.hash_kv().hash,
            "leases": {str(one.id): [one.granted_ttl, *sorted(map(text, one.keys))] for one in leases},
            "auth": [status.enabled, status.auth_revision],
            "users": {user: client.user_get(user) for user in client.user_list()},
            "roles": {role: permissions(client, role) for role in client.role_list()},
            "read by alice": text(alice.get("history").value),
            "alarms": [f"{one.memberID:x} {pb.AlarmType.Name(one.alarm)}" for one in alarms],
        }


def read_history(client: Client) -> dict[str, Any]:
    """Return for each revision the keys that a range finds changed since the one before."""
    history, before = {}, {}
    for revision in range(1, client.get("history").header.revision + 1):
        try:
            found = {text(one.key): fields(one) for one in client.get(EVERYTHING, revision=revision)}
        except CompactedError:
            continue
        changed = [key for key in sorted({*found, *before}) if found.get(key) != before.get(key)]
        history[str(revision)], before = {key: found.get(key) for key in changed}, found
    return history


def read_member(etcd: Server) -> dict[str, Any]:
    """Return what only a data directory contains: the identity, the members and the v2 keys."""
    with Client(etcd.endpoint, **ROOT) as client:
        header, members = client.get("history").header, client.member_list()
    login = {"Authorization": "Basic " + b64encode(f"root:{ROOT['password']}".encode()).decode()}
    nodes = json.loads(fetch(etcd.endpoint, "/v2/keys/?recursive=true&sorted=true", headers=login).text)[
        "node"
    ]
    return {
        "identity": f"member {header.member_id:x} of cluster {header.cluster_id:x}",
        "members": [f"{one.id:x} {one.name} {','.join(one.peer_urls)}" for one in members],
        "v2": nodes.get("nodes"),
    }


def permissions(client: Client, role: str) -> list[str]:
    granted = client.call(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=role)).perm
    return [f"{one.permType} {text(one.key)} {text(one.range_end)}".strip() for one in granted]


def fields(one: KeyValue) -> str:
    numbers = f"created {one.create_revision}, modified {one.mod_revision}, version {one.version}"
    return f"{text(one.value)} ({numbers}, lease {one.lease})"


def text(data: bytes) -> str:
    """Return bytes as readable text, and long ones as their start and a digest."""
    if len(data) > 40:
        return f"{text(data[:5])}...{len(data)}:{hashlib.sha256(data).hexdigest()[:8]}"
    return repr(data)[2:-1]


def table_sizes(database: Path) -> dict[str, int]:
    """Return the number of rows in each table of an LMDB file, without the help of etcdpy."""
    with lmdb.open(str(database), subdir=False, readonly=True, lock=False, max_dbs=100) as environment:
        with environment.begin() as transaction:
            names = [name for name in transaction.cursor().iternext(values=False) if name not in NOT_TABLES]
        tables = {name.decode(): environment.open_db(name, create=False) for name in names}
        with environment.begin() as transaction:
            return {name: transaction.stat(table)["entries"] for name, table in tables.items()}


def snapshot_buckets(snapshot: Path) -> list[str]:
    with bolt.BoltFile.open(snapshot) as file:
        return sorted(name.decode() for name in file.buckets())


def pack(directory: Path, archive: Path) -> None:
    """Archive files without owners and times, and without the zeros that fill a log segment up to 64 MB."""
    with tarfile.open(archive, "w:xz", format=tarfile.PAX_FORMAT) as tar:
        for path in sorted(directory.rglob("*")):
            # LMDB's table of readers and the server's log describe the machine, and contain no data.
            if path.is_file() and not path.name.endswith(("-lock", ".log")):
                content = path.read_bytes().rstrip(b"\x00")
                assert os.fsencode(directory) not in content, f"{path} contains its own path"
                entry = tarfile.TarInfo(str(path.relative_to(directory)))
                entry.size, entry.pax_headers = len(content), {SIZE_HEADER: str(path.stat().st_size)}
                tar.addfile(entry, io.BytesIO(content))


def unpack(archive: Path, directory: Path) -> None:
    """Create the files that `pack` has archived, byte for byte."""
    with tarfile.open(archive) as tar:
        for entry in tar:
            path = directory / entry.name
            for parent in reversed(Path(entry.name).parents):
                (directory / parent).mkdir(mode=0o700, exist_ok=True)
            path.write_bytes(tar.extractfile(entry).read())
            os.truncate(path, int(entry.pax_headers[SIZE_HEADER]))

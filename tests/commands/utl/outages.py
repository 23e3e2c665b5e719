"""Runs a cluster through failures, and keeps copies of its data directories and its archive as sources."""

import hashlib
import json
import re
import shutil
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.storage.backend import Bucket
from tests.commands.utl.salvaging import DATABASE, copy
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.commands.utl.conftest import Utl
    from tests.support.programs import Kind

KEY = re.compile(rb"write-\d{4}")


class Outage(MixedCluster):
    """A cluster with an archive. Each write has its own key.

    Attributes:
        acknowledged: the revision of each acknowledged write, by key.
        with_gaps: the copies of directories whose log lacks entries, because the member has got a snapshot.
    """

    def __init__(self, directory: Path, kind: Kind, size: int, *flags: str) -> None:
        self.archive = directory / "archive"
        backup = (f"--backup-url={self.archive.as_uri()}", "--backup-interval=100ms")
        super().__init__(directory, [kind] * size, (*backup, "--unsafe-no-fsync", *flags))
        self.acknowledged: dict[bytes, int] = {}
        self.with_gaps: set[Path] = set()
        self._count = 0

    def write(self, count: int = 1) -> None:
        """Write keys, and wait until all running members have them."""
        with Client(self.leader().endpoint) as client:
            for key in [self._next("write").encode() for _ in range(count)]:
                eventually(
                    lambda key=key: self.acknowledged.setdefault(key, client.put(key, key).header.revision)
                )
        self.wait_for_revision(next(reversed(self.acknowledged.values())))

    def depose(self) -> ClusterMember:
        """Kill all members, and return the leader. Unless it stalls, its log ends in a write of its own."""
        leader = self.leader()
        with Client(leader.endpoint) as client:
            client.revision()
            for member in self.running():
                if member is not leader:
                    self.kill(member)
            key = self._next("write").encode()
            client.outcome(pb.PutRequest(key=key, value=key), 0.3)
        self.kill(leader)
        return leader

    def restart(self, members: Sequence[ClusterMember]) -> None:
        for member in members:
            self.launch(member)
        for member in members:
            self.wait_ready(member)

    def wait_archived(self) -> None:
        def revision() -> int:
            return Catalog(Archive(open_store(self.archive.as_uri()))).timelines[-1].choose().revision

        eventually(lambda: revision() >= max(self.acknowledged.values()), 90)

    def copy_of(self, member: ClusterMember) -> Path:
        """Kill a member, and return a copy of its directory."""
        self.kill(member)
        target = copy(self.directory / member.name, self.directory / self._next(member.name))
        if "received and saved database snapshot" in member.log_path.read_text():
            self.with_gaps.add(target)
        return target

    def copy_of_archive(self) -> str:
        target = self.directory / self._next("archive")
        for member in self.running():
            self.pause(member)
        eventually(lambda: shutil.copytree(self.archive, target, dirs_exist_ok=True))
        for member in self.running():
            self.resume(member)
        return target.as_uri()

    def snapshot(self) -> Path:
        path = self.directory / self._next("snapshot")
        with self.client() as client:
            client.save_snapshot(path)
        return path

    def _next(self, name: str) -> str:
        self._count += 1
        return f"{name}-{self._count:04}"


@dataclass
class Recovered:
    """The JSON output of `recover`, and the keys of the new member if there is one."""

    fields: dict[str, Any]
    keys: set[bytes] = field(default_factory=set)


def recover(utl: Utl, *words: str | Path) -> Recovered:
    """Run the command, and check that it builds a member exactly if it decides."""
    new = utl.directory / "new"
    shutil.rmtree(new, ignore_errors=True)
    done = utl.run("recover", *words, f"--data-dir={new}", "-w", "json")
    assert done.output, done.errors
    fields = json.loads(done.output)
    if fields["chosen"] is None:
        assert done.code == 1
        assert "cannot decide, so nothing was built" in done.errors
        assert not new.exists()
        return Recovered(fields)
    assert done.code == 0, done.errors
    return Recovered(fields, stored_keys(new / DATABASE))


def describe(utl: Utl, data: Path, name: str) -> str:
    """Write the description of a data directory to a file, and return the file's name."""
    flags = ["--dry-run", "--allow-missing-log", "-w", "json"]
    (utl.directory / name).write_text(utl.run_ok("recover", f"--data-dir={data}", *flags))
    return name


def stored_keys(database: Path) -> set[bytes]:
    """Return the keys of a database or a snapshot whose value is that of `Outage.write`."""
    with open_backup(database) as contents:
        values = {
            one.key: one.value
            for _, data in contents.items(Bucket.KEY)
            for one in [KeyValue.FromString(data)]
        }
    return {key for key, value in values.items() if key and key == value}


def keys_in_files(directory: Path) -> set[bytes]:
    """Return the keys that occur anywhere in a data directory. This uses no code of the product."""
    return {key for path in directory.rglob("*") if path.is_file() for key in KEY.findall(path.read_bytes())}


def digest_of_files(*paths: Path) -> dict[Path, bytes | None]:
    found = [one for path in paths for one in (path, *path.rglob("*"))]
    return {one: hashlib.sha256(one.read_bytes()).digest() if one.is_file() else None for one in found}

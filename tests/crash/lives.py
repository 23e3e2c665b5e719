"""Scenarios for `stopping`: a member from start to end, the commands of etcdpyutl, installing a snapshot."""

import asyncio
import gzip
import os
import random
import shutil
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from etcdpy import embed
from etcdpy.api.v2.extension import V2Extension
from etcdpy.commands.utl import main as utl
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.offline import database as utl_database
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.raft.messages import HardState, Ready, Snapshot
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.interfaces.platform import DEFAULT_LIMITS
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.snapshots import incoming, receiving
from etcdpy.server.space import alarm_clearing, auto_defragmentation
from etcdpy.server.space.actions import Action
from etcdpy.server.startup import bootstrap
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.state.auth.tokens import NoTokens
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, Bucket, defragment, deletion
from etcdpy.storage.backend.replacement import finish_replacement
from etcdpy.storage.backend.tally import EMPTY_BYTES, record_bytes
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from etcdpy.embed import Server
    from etcdpy.server.snapshots import SnapshotReader

WAIT_S = 60.0
SEGMENT_BYTES = 4096
LONG_KEY = b"long" * 200
MAINTENANCE = (Action.COMPACT, Action.DEFRAGMENT, Action.CLEAR_ALARM)


def set_small_limits() -> None:
    """Use small segments and steps, so that a few calls fill them."""
    for function in (wal.Log.open, wal.Log.create):
        function.__func__.__kwdefaults__["segment_bytes"] = SEGMENT_BYTES  # type: ignore[union-attr]
    object.__setattr__(DEFAULT_LIMITS, "segment_bytes", SEGMENT_BYTES)  # a member passes its own size
    vars(defragment)["STEP_ROWS"] = 16
    vars(deletion)["LARGE_BYTES"] = 1
    for module in (receiving, utl_database):  # so that an import sorts in files, and merges them
        vars(module)["import_records"] = partial(import_records, run_rows=4, runs_max=3)


def configuration(directory: Path) -> Config:
    config = Config.for_test(directory)
    config.snapshot_count = 12
    config.snapshot_catchup_entries = 4
    config.max_wals = config.max_snapshots = 1
    config.backend_batch_interval_s = 0.02
    config.backend_batch_limit = 40
    config.compaction_batch_limit = 4
    config.compaction_sleep_interval_s = 0.001
    return config


@dataclass(frozen=True)
class State:
    """Content of a store, as clients see it."""

    revision: int
    keys: tuple[tuple[bytes, bytes, int, int, int, int], ...]
    leases: tuple[int, ...]


Seen = tuple[State, int]


class Life:
    """One run of a member."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._member = server.member
        self._compactions = server._runtime.background.compactions

    async def propose(self, kind: str, request: Any) -> Any:
        done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._member.propose(kind, request.SerializeToString(), done.set_result)
        result = await asyncio.wait_for(done, WAIT_S)
        assert result.error is None, result.error
        return result.response

    async def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        await self.propose("put", pb.PutRequest(key=key, value=value, lease=lease))

    async def compact(self, back: int) -> None:
        request = pb.CompactionRequest(revision=self._member.state.store.revision - back)
        await self.propose("compaction", request)

    async def compacted(self) -> None:
        finished = asyncio.get_running_loop().create_future()
        self._compactions.when_finished(finished.set_result)
        await asyncio.wait_for(finished, WAIT_S)

    async def flushed(self) -> None:
        done = asyncio.get_running_loop().create_future()
        self._member.state.backend.flush(done.set_result)
        error = await asyncio.wait_for(done, WAIT_S)
        assert error is None, error

    async def defragmented(self) -> None:
        done = asyncio.get_running_loop().create_future()
        self._member.state.backend.defragment(done.set_result)
        error = await asyncio.wait_for(done, WAIT_S)
        assert error is None, error

    async def saved_snapshot(self) -> tuple[Snapshot, bytes, int]:
        """Create a snapshot as for a client or a follower."""
        done: asyncio.Future[tuple[Snapshot, bytes, int]] = asyncio.get_running_loop().create_future()

        def made(file: SnapshotReader | None, error: Exception | None) -> None:
            assert file is not None, error
            done.set_result((file.head, file.read(file.size_bytes), file.records_page))
            file.close()

        self._server.api.open_snapshot(made)
        return await asyncio.wait_for(done, WAIT_S)

    def state(self) -> State:
        store = self._member.state.store
        kvs = [KeyValue.FromString(data) for data in store.range(b"\x00", b"\x00").kvs]
        keys = tuple(
            (kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for kv in kvs
        )
        return State(
            store.revision, keys, tuple(sorted(lease.id for lease in self._member.state.lessor.leases()))
        )

    async def stop(self) -> None:
        await self._server.stop()

    def hash_kv(self) -> int:
        return self._member.state.store.hash_kv().hash


# The kind is `call` for a request, and `work` for background work that has to finish before the next call.
Call = tuple[str, "Callable[[Life], Awaitable[object]]"]


def calls() -> list[Call]:
    def put(key: bytes, value: bytes, lease: int = 0) -> Call:
        return "call", lambda life: life.put(key, value, lease)

    def work(what: Callable[[Life], Awaitable[object]]) -> Call:
        return "work", what

    first = [put(b"key%d" % (n % 7), b"%d" % n * 60) for n in range(16)]
    grant: Call = ("call", lambda life: life.propose("lease_grant", pb.LeaseGrantRequest(ID=7, TTL=3600)))
    delete: Call = (
        "call",
        lambda life: life.propose("delete_range", pb.DeleteRangeRequest(key=b"key1", range_end=b"key3")),
    )
    compact: Call = ("call", lambda life: life.compact(6))
    second = [put(LONG_KEY + b"%d" % (n % 3), b"v" * 50) for n in range(6)]
    third = [put(b"key%d" % n, b"later") for n in range(4)]
    return [
        *first,
        grant,
        put(b"leased", b"x", 7),
        compact,
        *second,
        work(Life.compacted),
        delete,
        work(Life.flushed),
        work(Life.defragmented),
        *third,
        work(Life.saved_snapshot),
        compact,
        work(Life.compacted),
        put(b"last", b"one"),
        work(Life.flushed),
    ]


async def live(directory: Path, acknowledge: Callable[[int, Life], None], wanted: list[Call]) -> Life:
    """Start a member, make these calls, and leave it running."""
    life = Life(await embed.start(configuration(directory), Logger.silent()))
    answered = 0
    acknowledge(answered, life)
    for kind, call in wanted:
        await call(life)
        if kind == "call":
            answered += 1
            acknowledge(answered, life)
    return life


async def restart_and_read(directory: Path) -> Seen:
    """Start a member with existing files, read its state, write something, and stop it."""
    life = await live(directory, _ignore, [])
    state = life.state()
    await life.compacted()
    hashed = life.hash_kv()
    await life.put(b"after", b"all")
    await life.defragmented()
    await life.stop()
    return state, hashed


def _ignore(_answered: int, _life: object) -> None:
    """Callback that does nothing."""


class Interruptible(Protocol):
    """Disk operations that may be interrupted at any step."""

    def prepare(self) -> None:
        """Prepare the scenario once, without interruption."""

    def begin(self, directory: Path) -> None:
        """Create the initial files in a new directory, without interruption."""

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        """Run the scenario, and report each acknowledged step."""

    def check(self, directory: Path, acknowledged: int) -> None:
        """Check that everything that was acknowledged is there."""


class WholeLife(Interruptible):
    """A member from its first start to its end."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._seen: list[Seen] = []

    def prepare(self) -> None:
        async def run() -> None:
            def look(_answered: int, life: Life) -> None:
                self._seen.append((life.state(), life.hash_kv()))

            await (await live(self._place / "reference", look, calls())).stop()

        asyncio.run(run())
        where = bootstrap.layout(configuration(self._place / "reference"))
        assert len(list(where.snap_dir.glob("*.snap"))) == 1, "max_snapshots is 1"
        assert len(list(where.wal_dir.glob("*.wal"))) <= 2, "max_wals is 1, and one may have begun since"
        assert not list(where.wal_dir.glob("0" * 16 + "-*.wal")), "the first segment was never purged"

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        async def run() -> None:
            life = await live(directory, lambda answered, _: acknowledge(answered), calls())
            await life.stop()

        asyncio.run(run())

    def check(self, directory: Path, acknowledged: int) -> None:
        found = asyncio.run(restart_and_read(directory))
        assert found in self._seen[acknowledged : acknowledged + 2], (
            f"{acknowledged} calls were answered, found {found}"
        )
        left = [name for name in os.listdir(directory / "member" / "snap") if "tmp" in name]
        assert not left, left


class LifeOnVolumes(WholeLife):
    """The log's directory exists before the first start, as a mount point does."""

    def begin(self, directory: Path) -> None:
        (directory / "member" / "wal" / "lost+found").mkdir(parents=True)


class Replacement(Interruptible):
    """A defragmentation of a database that has no log to rebuild it from."""

    def __init__(self, place: Path) -> None:
        self._backend: Any = None

    def _open(self, directory: Path) -> Backend:
        config = configuration(directory)
        where = bootstrap.layout(config)
        bootstrap.lock_data_directory(where)
        no_thread: Any = None
        return DatabaseFiles(config, where.backend, no_thread, Logger.silent()).open()

    def begin(self, directory: Path) -> None:
        self._backend = self._open(directory)
        self._backend.put(Bucket.LEASE, b"before", b"kept")
        self._backend.set_consistent(1, 1)
        self._backend.flush_sync()

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        errors: list[object] = []
        with self._backend.view() as old:
            self._backend.defragment(errors.append)
            assert errors == [None]
            self._backend.set_consistent(2, 1)
            self._backend.flush_sync()
            acknowledge(2)
            assert old.get(Bucket.LEASE, b"before") == b"kept"

    def check(self, directory: Path, acknowledged: int) -> None:
        backend = self._open(directory)
        assert backend.get(Bucket.LEASE, b"before") == b"kept"
        assert backend.consistent_index >= acknowledged
        assert sorted(path.name for path in backend.path.parent.glob("db*")) == ["db", "db-lock"]


class SelfMaintenance(Interruptible):
    """A member raises the alarm for its quota, compacts, defragments and clears the alarm by itself."""

    PUTS = 5

    def __init__(self, place: Path) -> None:
        pass

    def prepare(self) -> None:
        vars(alarm_clearing)["ROOM_S_MIN"] = vars(auto_defragmentation)["URGENT_SETTLE_S"] = 0.0
        vars(auto_defragmentation)["CHECK_S"] = 0.0

    async def _start(self, directory: Path, *, is_maintained: bool) -> Server:
        config = configuration(directory)
        config.quota_backend_bytes = 13 * 4096
        config.compact_on_quota = config.auto_maintenance = is_maintained
        return await embed.start(config, Logger.silent())

    def begin(self, directory: Path) -> None:
        async def run() -> None:
            life = Life(await self._start(directory, is_maintained=False))
            for _ in range(self.PUTS):
                await life.put(b"key", bytes(4000))
            await life.stop()

        asyncio.run(run())

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        async def run() -> None:
            server = await self._start(directory, is_maintained=True)
            put = pb.PutRequest(key=b"key", value=bytes(13_000)).SerializeToString()
            refused = asyncio.get_running_loop().create_future()
            server.member.propose("put", put, refused.set_result)  # it is applied nevertheless
            assert isinstance((await refused).error, NoSpace)
            acknowledge(1)
            await wait_until(
                lambda: all(server._runtime.background.space.actions.counts[one] for one in MAINTENANCE)
            )
            await server.stop()

        asyncio.run(run())

    def check(self, directory: Path, acknowledged: int) -> None:
        async def run() -> None:
            server = await self._start(directory, is_maintained=True)
            life, state = Life(server), server.member.state
            await wait_until(lambda: not state.alarms.active and not state.store.compactor.is_pending)
            assert state.store.current(b"key").version >= self.PUTS + acknowledged
            await life.flushed()
            records = sum(record_bytes(len(key + value)) for key, value in state.backend.items(Bucket.KEY))
            assert 0.7 * records <= state.backend.live_bytes - EMPTY_BYTES <= records
            await life.stop()

        asyncio.run(run())


class Restore(Interruptible):
    """`etcdpyutl snapshot restore`: it succeeds completely or not at all, and can be repeated."""

    def __init__(self, place: Path) -> None:
        self._file = place / "snapshot"
        self._place = place
        self._seen: Seen | None = None

    def prepare(self) -> None:
        async def run() -> None:
            life = await live(self._place / "saved", _ignore, calls())
            _, data, _ = await life.saved_snapshot()
            self._file.write_bytes(gzip.compress(data))
            await life.stop()

        asyncio.run(run())
        self._restore(self._place / "reference")
        self._seen = asyncio.run(restart_and_read(self._place / "reference"))

    def _restore(self, directory: Path) -> None:
        flags = (f"--data-dir={directory}", "--skip-hash-check", "--bump-revision=0")
        status = utl.main(["snapshot", "restore", str(self._file), *flags])
        assert status == 0, status

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        self._restore(directory)
        acknowledge(1)

    def check(self, directory: Path, acknowledged: int) -> None:
        if not (directory / "member").exists():
            assert not acknowledged, "restored, and nothing is there"
            self._restore(directory)
        assert asyncio.run(restart_and_read(directory)) == self._seen


class RepeatedRestore(Restore):
    """A restore into what a killed one has left. No member may take that for a new, empty directory."""

    def begin(self, directory: Path) -> None:
        snap_dir = directory / bootstrap.STAGING_NAME / "member" / "snap"
        snap_dir.mkdir(parents=True)
        (snap_dir / "db").write_bytes(b"half")

    def check(self, directory: Path, acknowledged: int) -> None:
        assert (directory / "member").exists() or (directory / bootstrap.STAGING_NAME).exists()
        super().check(directory, acknowledged)


class RestoreOnVolumes(Restore):
    """A restore beside a mount point at `member/wal`. No member may start on a part of the data."""

    def begin(self, directory: Path) -> None:
        (directory / "member" / "wal" / "lost+found").mkdir(parents=True)

    def check(self, directory: Path, acknowledged: int) -> None:
        where = bootstrap.layout(configuration(directory))
        if not where.backend.exists():
            assert not acknowledged, "restored, and nothing is there"
            if any(path.is_file() for path in directory.rglob("*")):
                with pytest.raises(bootstrap.DataDirectoryError, match="has not finished"):
                    bootstrap.check_is_usable(where)
            if wal.exists(where.wal_dir):  # a restore never removes a log
                shutil.rmtree(directory)
            self._restore(directory)
        assert asyncio.run(restart_and_read(directory)) == self._seen


class Conversion(Interruptible):
    """`etcdpyutl export`, `defrag` of the bbolt file, `import` and `defrag`. Each can be repeated."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._seen: Seen | None = None

    def prepare(self) -> None:
        async def run() -> None:
            await (await live(self._place / "source", _ignore, calls())).stop()
            shutil.copytree(self._place / "source", self._place / "reference")
            self._seen = await restart_and_read(self._place / "reference")

        asyncio.run(run())

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        source = self._place / "source"
        for command, target in (("export", directory / "etcd"), ("import", directory / "etcdpy")):
            if not (target / "member").exists():
                assert utl.main([command, f"--from={source}", f"--data-dir={target}"]) == 0
            assert utl.main(["defrag", f"--data-dir={target}"]) == 0
            source = target

    def check(self, directory: Path, acknowledged: int) -> None:
        finish_replacement(directory / "etcdpy/member/snap/db")  # as the error of the tools says
        self.run(directory, lambda _: None)
        assert asyncio.run(restart_and_read(directory / "etcdpy")) == self._seen


class Install(Interruptible):
    """A member that is behind installs the snapshot of another one."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._behind = place / "behind"
        self._head: Snapshot | None = None
        self._data = b""
        self._records_page = 0
        self._seen: list[Seen] = []

    def prepare(self) -> None:
        async def run() -> None:
            await (await live(self._behind, _ignore, calls()[:20])).stop()
            shutil.copytree(self._behind, self._place / "ahead")
            life = await live(self._place / "ahead", _ignore, calls()[20:])
            self._head, self._data, self._records_page = await life.saved_snapshot()
            self._seen.append((life.state(), life.hash_kv()))
            await life.stop()
            shutil.copytree(self._behind, self._place / "reference")
            self._seen.insert(0, await restart_and_read(self._place / "reference"))

        asyncio.run(run())

    def begin(self, directory: Path) -> None:
        shutil.copytree(self._behind, directory)

    def run(self, directory: Path, acknowledge: Callable[[int], None]) -> None:
        """Do the same steps as the peer port, the raft loop and the runtime."""
        config = configuration(directory)
        databases = DatabaseFiles(config, bootstrap.layout(config).backend, lambda _: None, Logger.silent())
        platform: Any = SimpleNamespace(
            files=wal.RealFiles(),
            databases=databases,
            randrange=random.Random(1).randrange,
            tokens=NoTokens(),
            scheduler=Scheduler(lambda step: None),
            limits=DEFAULT_LIMITS,
            extension=V2Extension,
        )
        parts = bootstrap.bootstrap(config, Logger.silent(), None, platform)
        head, received = self._head, databases.received
        assert head is not None, "not prepared"
        with received.open_staging(self._records_page) as staging:
            staging.write(self._data)
            staging.end()
            received.convert(staging, head, V2Extension)
        ready = Ready(snapshot=head, hard_state=HardState(head.term, 0, head.index), must_sync=True)
        job = parts.storage.save_job(ready)
        assert job is not None, "a snapshot must be saved"
        job()
        acknowledge(1)
        parts.state.backend.abandon()
        databases.install(head.index)
        backend = databases.open()
        databases.clean(head.index)
        assert backend.consistent_index == head.index
        backend.close()
        parts.storage.close()

    def check(self, directory: Path, acknowledged: int) -> None:
        found = asyncio.run(restart_and_read(directory))
        assert found in self._seen[acknowledged:], f"{acknowledged}: {found}"
        left = [name for name in os.listdir(directory / "member" / "snap") if ".snap.db" in name]
        assert not left, left


class InstallWithLittleRoom(Install):
    """As `Install`, but the received file is read only when it is complete, and freed while it is read."""

    def prepare(self) -> None:
        vars(incoming)["ROOMY_RATIO"] = 1 << 60
        super().prepare()


SCENARIOS: dict[str, Callable[[Path], Interruptible]] = {
    "member": WholeLife,
    "member_on_volumes": LifeOnVolumes,
    "replacement": Replacement,
    "restore_on_volumes": RestoreOnVolumes,
    "maintenance": SelfMaintenance,
    "restore": Restore,
    "repeated_restore": RepeatedRestore,
    "conversion": Conversion,
    "install": Install,
    "install_with_little_room": InstallWithLittleRoom,
}

"""Scenarios for `failing`: members, the commands of etcdpyutl, and the pruning of an archive."""

import asyncio
import importlib
import io
import os
import pkgutil
import re
import shutil
import signal
import sys
import threading
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Self

from etcdpy import embed
from etcdpy.api.callbacks import result_of
from etcdpy.api.peer import port, remote_member
from etcdpy.commands import utl as utl_package
from etcdpy.commands.utl import main as utl
from etcdpy.config.logs.line_queue import flush_all
from etcdpy.config.logs.logger import Logger
from etcdpy.foundation import paths
from etcdpy.lifecycle import steps
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.directory_store import DirectoryStore
from etcdpy.operations.backup.errors import BackupError
from etcdpy.operations.backup.retention import prune
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.repair import repair
from etcdpy.server.startup.bootstrap import STAGING_NAME
from etcdpy.storage.backend import environment
from etcdpy.testing.ports import keep_reserved
from tests.crash.lives import Life, set_small_limits
from tests.operations.backup.archives import History, back_to, read_moment
from tests.support import inprocess
from tests.support.live_copy import copy_live
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from etcdpy.config.settings import Config
    from etcdpy.embed import Server

# Four of these fill a segment of the log.
VALUE: Final = b"v" * 1000
SNAPSHOT_COUNT: Final = 8
# Frames of the start and of the shutdown, which only the first two scenarios need to cover.
START: Final = r"(steps:\d+:start|program:\d+:_run)\b"
SHUTDOWN: Final = r"steps:\d+:release\b"


def make_runs_cheap() -> None:
    set_small_limits()
    vars(repair)["POLL_INTERVAL_S"] = 0.02
    vars(remote_member)["DIAL_PAUSE_S"] = 0.02
    vars(port)["PEERS_POLL_INTERVAL_S"] = 0.01
    # The library cannot see the syncs that the kernel runs in the background.
    vars(steps)["open_kernel_sync"] = lambda *_: None
    for module in pkgutil.walk_packages(utl_package.__path__, f"{utl_package.__name__}."):
        importlib.import_module(module.name)


@dataclass(frozen=True)
class Outcome:
    status: int
    output: str
    is_done: bool
    acknowledged: frozenset[bytes] = frozenset()


def keys(prefix: str, count: int) -> list[bytes]:
    return [f"{prefix}{number}".encode() for number in range(count)]


async def put_all(server: Server, names: Iterable[bytes]) -> None:
    for key in names:
        result = await inprocess.put(server, key, VALUE)
        assert result.error is None, result.error


def stored_keys(server: Server) -> set[bytes]:
    return {key for key, value, *_ in Life(server).state().keys if value == VALUE}


class Scenario:
    """What one program does with the files in `work`. The calls on those below `disk` fail.

    Attributes:
        may_retry: whether the program may go on after an error, until a signal stops it.
        written: the keys that were acknowledged during `prepare`.
    """

    may_retry = False
    members = 1

    def __init__(self, work: Path) -> None:
        self.work = work
        self.disk = work / "disk"
        self.disk.mkdir(parents=True)
        self.data_dir = self.disk / "data"
        self.written: set[bytes] = set()
        settings = {
            "heartbeat_interval_ms": 10,
            "election_timeout_ms": 100,
            "snapshot_count": SNAPSHOT_COUNT,
            "snapshot_catchup_entries": 2,
            "max_wals": 1,
            "max_snapshots": 1,
            "backend_batch_interval_s": 0.02,
        }
        own, *self.peers = (
            replace(each, **settings) for each in inprocess.configurations(work, self.members)
        )
        self.config = replace(own, data_dir=self.data_dir)
        self._ports = ExitStack()

    def __enter__(self) -> Self:
        ports = [config.listen_peer_urls[0].port for config in (self.config, *self.peers)]
        self._ports.enter_context(keep_reserved(ports))
        return self

    def __exit__(self, *_: object) -> None:
        self._ports.close()

    def prepare(self) -> None:
        """Create the files with which each run begins: those of a killed member, with a raft snapshot."""
        asyncio.run(self.write_and_kill(self.config, keys("old", SNAPSHOT_COUNT + 2)))

    def covers(self, call: str) -> bool:
        """Return whether the call with this description is to fail."""
        return True

    def run(self) -> int:
        """Run the program, and return its exit status."""
        raise NotImplementedError

    def outcome(self, status: int, output: str) -> Outcome:
        return Outcome(status, output, is_done=not status)

    def check(self, outcome: Outcome) -> None:
        """Make the second run, without faults, and assert that nothing is lost."""
        raise NotImplementedError

    async def write_and_kill(self, config: Config, names: list[bytes]) -> None:
        """Write keys, and leave the last one only in the log."""
        server = await embed.start(config, Logger.silent())
        await put_all(server, names[:-1])
        await server.stop()
        server = await embed.start(replace(config, backend_batch_interval_s=3600), Logger.silent())
        await put_all(server, names[-1:])
        killed = copy_live(config.data_dir, self.work / "killed")
        await server.stop()
        shutil.rmtree(config.data_dir)
        killed.rename(config.data_dir)
        self.written.update(names)

    async def read_back(self, config: Config, expected: set[bytes]) -> Server:
        """Start a member, and assert that it has these keys and takes a write."""
        server = await embed.start(config, Logger.silent())
        assert not server.failed.done(), server.failed.result()
        await wait_until(lambda: not server.member.state.damage.is_found)
        error = (await inprocess.put(server, b"after", VALUE)).error
        assert error is None or isinstance(error, NoSpace), error  # the alarm ends some time later
        assert expected <= stored_keys(server), f"lost {sorted(expected - stored_keys(server))}"
        return server


class Restart(Scenario):
    """A member starts as the command does, takes writes, and is stopped by a signal."""

    may_retry = True

    def run(self) -> int:
        tasks = []

        def on_ready(server: Server) -> None:
            tasks.append(asyncio.create_task(self._drive(server)))

        try:
            return embed.run(self.config, Logger.from_config(self.config), on_ready=on_ready)
        finally:
            flush_all()

    async def _drive(self, server: Server) -> None:
        try:
            assert self.written <= stored_keys(server), "it serves without its keys"
            await self.act(server)
            os.write(1, b"DONE\n")
        except RequestFailed as error:
            os.write(1, f"the request has failed: {error!r}\n".encode())
        except Exception as error:  # noqa: BLE001  # the harness looks for tracebacks
            sys.excepthook(type(error), error, error.__traceback__)
        if not server.failed.done():
            os.kill(os.getpid(), signal.SIGTERM)

    async def act(self, server: Server) -> None:
        await self.write(server, keys("new", 1))
        await result_of(server.member.state.backend.flush)

    async def write(self, server: Server, names: list[bytes]) -> None:
        for key in names:
            if (error := (await inprocess.put(server, key, VALUE)).error) is not None:
                raise RequestFailed(error)
            os.write(1, b"ACKNOWLEDGED %b\n" % key)

    def outcome(self, status: int, output: str) -> Outcome:
        acknowledged = frozenset(re.findall(rb"ACKNOWLEDGED (\w+)", output.encode()))
        return Outcome(status, output, "DONE\n" in output and status == -signal.SIGTERM, acknowledged)

    def check(self, outcome: Outcome) -> None:
        # Closing the loop would wait for the member's threads.
        asyncio.new_event_loop().run_until_complete(
            self.read_back(self.config, self.written | outcome.acknowledged)
        )


class RequestFailed(Exception):
    """The member has answered with an error."""


class FirstStart(Restart):
    def prepare(self) -> None:
        pass

    def covers(self, call: str) -> bool:
        return not re.search(SHUTDOWN, call)


class Running(Restart):
    def covers(self, call: str) -> bool:
        return not re.search(f"{START}|{SHUTDOWN}", call)


class Defragmentation(Running):
    async def act(self, server: Server) -> None:
        await self.write(server, keys("before", 1))
        error = await result_of(server.member.state.backend.defragment)
        await self.write(server, keys("later", 1))
        if error is not None:
            raise RequestFailed(error)


class Purge(Running):
    """The member begins new segments, writes a raft snapshot, and deletes the old files."""

    async def act(self, server: Server) -> None:
        await self.write(server, keys("new", 2 * SNAPSHOT_COUNT))
        await result_of(server.member.state.backend.flush)
        await self.write(server, keys("later", 2))


class Receiving(Running):
    """The member is behind the log of the leader, which sends it a snapshot. The third member is down."""

    members = 3

    def prepare(self) -> None:
        async def run() -> None:
            starts = (embed.start(config, Logger.silent()) for config in (self.config, *self.peers))
            own, *others = await asyncio.gather(*starts)
            await self.before_stop(own)
            await own.stop()
            await wait_until(lambda: inprocess.leader_of(others) is not None)
            await self.after_stop(inprocess.leader_of(others) or own)
            for server in reversed(others):
                await server.stop()

        asyncio.run(run())
        shutil.rmtree(self.peers[1].data_dir)

    async def before_stop(self, server: Server) -> None:
        pass

    async def after_stop(self, leader: Server) -> None:
        self.written.update(keys("old", 3 * SNAPSHOT_COUNT))
        await put_all(leader, sorted(self.written))

    def _start_peer(self) -> None:
        loop = asyncio.new_event_loop()
        self._peer = loop.create_task(embed.start(self.peers[0], Logger.silent()))
        threading.Thread(target=loop.run_forever, daemon=True).start()

    def run(self) -> int:
        self._start_peer()
        return super().run()

    def check(self, outcome: Outcome) -> None:
        self._start_peer()
        super().check(outcome)


class Repair(Receiving):
    """The member cannot open its database, and gets that of its peer."""

    def prepare(self) -> None:
        super().prepare()
        database = self.data_dir / "member" / "snap" / "db"
        database.write_bytes(b"\xff" * database.stat().st_size)

    async def before_stop(self, server: Server) -> None:
        self.written.update(keys("old", 2))
        await put_all(server, sorted(self.written))

    async def after_stop(self, leader: Server) -> None:
        pass

    def covers(self, call: str) -> bool:
        if re.search(r"receiving:\d+:convert\b", call):
            return False  # the same code receives a snapshot
        return super().covers(call) or bool(re.search(r":(_open_state|_stand_in_state)\b", call))


class Command(Scenario):
    """A command of etcdpyutl. After an error it is repeated. A member then starts on `result`."""

    def __init__(self, work: Path) -> None:
        super().__init__(work)
        self.result = self.disk / "result"
        url = self.config.listen_peer_urls[0]
        self.member_flags = [
            "--name=m0",
            f"--initial-advertise-peer-urls={url}",
            f"--initial-cluster=m0={url}",
        ]

    def arguments(self) -> list[str]:
        raise NotImplementedError

    def covers(self, call: str) -> bool:
        """Leave the opening of staged databases to `Restore`."""
        return not (STAGING_NAME in call and re.search(r"environment:\d+:__init__", call))

    def run(self) -> int:
        return utl.main(self.arguments())

    def check(self, outcome: Outcome) -> None:
        if not outcome.is_done:
            self.run()  # it refuses if only the last steps of the first run have failed
        config = replace(self.config, data_dir=self.result)
        self.check_result(asyncio.new_event_loop().run_until_complete(self.read_back(config, self.written)))

    def check_result(self, server: Server) -> None:
        pass


class OfflineDefragmentation(Command):
    def prepare(self) -> None:
        super().prepare()
        self.result = self.data_dir

    def arguments(self) -> list[str]:
        return ["defrag", f"--data-dir={self.data_dir}"]


class Restore(Command):
    """An earlier restore was killed, and has left other data in the staging directory."""

    def prepare(self) -> None:
        async def run() -> None:
            server = await embed.start(replace(self.config, data_dir=self.work / "saved"), Logger.silent())
            await put_all(server, sorted(self.written))
            (self.disk / "snapshot").write_bytes((await Life(server).saved_snapshot())[1])
            await put_all(server, [b"stale"])
            await server.stop()

        self.written.update(keys("old", 3))
        asyncio.run(run())
        self.result.mkdir()
        (self.work / "saved").rename(self.result / STAGING_NAME)

    def covers(self, call: str) -> bool:
        return True

    def check_result(self, server: Server) -> None:
        assert stored_keys(server) == {*self.written, b"after"}

    def arguments(self) -> list[str]:
        flags = [f"--data-dir={self.result}", "--skip-hash-check", *self.member_flags]
        return ["snapshot", "restore", str(self.disk / "snapshot"), *flags]


class Salvage(Command):
    def arguments(self) -> list[str]:
        return ["salvage", str(self.data_dir), f"--data-dir={self.result}", *self.member_flags]


class Recovery(Command):
    """`recover --in-place` from the member's own data."""

    def prepare(self) -> None:
        async def read_id() -> int:
            server = await embed.start(self.config, Logger.silent())
            await server.stop()
            return server.member.cluster_id

        self.old_cluster = asyncio.run(read_id())
        self.result = self.data_dir
        super().prepare()

    def arguments(self) -> list[str]:
        return ["recover", str(self.data_dir), f"--data-dir={self.data_dir}", "--in-place"]

    def check_result(self, server: Server) -> None:
        assert server.member.cluster_id != self.old_cluster
        assert any(self.data_dir.glob("member.before-*/snap/db"))


class GoingBack(Recovery):
    def prepare(self) -> None:
        super().prepare()
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            assert utl.main(super().arguments()) == 0

    def arguments(self) -> list[str]:
        return ["recover", f"--data-dir={self.data_dir}", "--in-place", f"--go-back={self.old_cluster:x}"]

    def check_result(self, server: Server) -> None:
        assert server.member.cluster_id == self.old_cluster
        assert any(self.data_dir.glob("member.before-*/snap/db"))


class RecoveryFromArchive(Command):
    """`recover` from an outdated copy of the member, and from its archive, which has the later writes."""

    def prepare(self) -> None:
        async def write(names: list[bytes]) -> None:
            config = replace(self.config, data_dir=self.work / "lost", backup_url=self._archive.as_uri())
            server = await embed.start(config, Logger.silent())
            await put_all(server, names[:1])
            await wait_until(lambda: any(self._archive.glob("*/bas*/*.json")))
            await put_all(server, names[1:])
            await server.stop()
            self.written.update(names)

        self._archive = self.disk / "archive"
        self._archive.mkdir()
        asyncio.run(write(keys("old", 2)))
        shutil.copytree(self.work / "lost", self.data_dir)
        asyncio.run(write(keys("later", 2)))
        shutil.rmtree(self.work / "lost")

    def covers(self, call: str) -> bool:
        return not re.match(r"\w+ \./result", call)  # the other commands write the same files

    def arguments(self) -> list[str]:
        sources = [str(self.data_dir), self._archive.as_uri()]
        return ["recover", *sources, f"--data-dir={self.result}", "--retry-timeout=1ms"]


class Pruning(Scenario):
    """Pruning keeps the base at index 20, and all that follows it."""

    def prepare(self) -> None:
        self._history = History(DirectoryStore(self.disk))
        self._history.log(1, 40)
        for index in (1, 10, 20, 30):
            self._history.base(index)

    def run(self) -> int:
        try:
            prune(Archive(DirectoryStore(self.disk)), self._history.id, back_to(25))
        except BackupError as error:  # a member logs it
            sys.stderr.write(f"{error}\n")
            return 1
        return 0

    def check(self, outcome: Outcome) -> None:
        assert self.run() == 0
        catalog = TimelineCatalog(Archive(DirectoryStore(self.disk)), self._history.id)
        assert [base.index for base in catalog.bases] == [20, 30]
        assert read_moment(catalog, revision=25)[0] == 20
        assert read_moment(catalog) == (30, self._history.entries(31, 40))


SCENARIOS: Final[dict[str, type[Scenario]]] = {
    "first_start": FirstStart,
    "restart": Restart,
    "defragmentation": Defragmentation,
    "purge": Purge,
    "receiving": Receiving,
    "repair": Repair,
    "pruning": Pruning,
    "offline_defragmentation": OfflineDefragmentation,
    "restore": Restore,
    "salvage": Salvage,
    "recovery": Recovery,
    "recovery_from_archive": RecoveryFromArchive,
    "going_back": GoingBack,
}


def insert_bugs() -> None:
    """Take every error for a missing file, as `Path.exists` does, and let a new database replace a file."""
    create_file = environment.create_file

    def status_of(path: Path | str, *, follows_links: bool = True) -> os.stat_result | None:
        with suppress(OSError):
            return os.stat(path, follow_symlinks=follows_links)
        return None

    def create_anyway(path: Path, *, sync: bool) -> None:
        path.unlink(missing_ok=True)
        create_file(path, sync=sync)

    vars(paths)["status_of"] = status_of
    vars(environment)["create_file"] = create_anyway

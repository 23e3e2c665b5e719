"""The steps of `recover`: open the sources, choose one, build the member, and report."""

from __future__ import annotations

import sqlite3
import sys
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import IO, TYPE_CHECKING

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.utl.data_directory import create_data_directory, resolve_layout
from etcdpy.commands.utl.database import REVISION_MAX, open_lmdb
from etcdpy.commands.utl.recover import arguments
from etcdpy.commands.utl.recover.archive import ArchiveSource
from etcdpy.commands.utl.recover.decision import Code, Decision, are_related, decide
from etcdpy.commands.utl.recover.directory import DirectorySource
from etcdpy.commands.utl.recover.report import NewMember, Report
from etcdpy.commands.utl.recover.snapshot import SnapshotSource
from etcdpy.commands.utl.recover.source import Source, Target
from etcdpy.commands.utl.salvage.command import REPORT_MEMORY_BYTES
from etcdpy.operations.backup.errors import BackupError, NotRestorableError, SettingError
from etcdpy.state.auth.store import ENABLED_KEY
from etcdpy.state.mvcc import CorruptStore
from etcdpy.storage import bolt
from etcdpy.storage.backend import BackendError, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.utl.recover.facts import Facts
    from etcdpy.server.startup.bootstrap import Layout


def recover(words: Sequence[str], options: Options) -> None:
    """Build a single member from the source that has the writes of all others. Raises CommandError."""
    names = list(dict.fromkeys(words))
    arguments.check_flags(names, options)
    directories = arguments.find_directories(names, options)
    layout = resolve_layout(options.text("data-dir"), options.text("wal-dir"))
    if options.text("data-dir"):
        with _errors_of("the archive"):
            arguments.check_target(layout, names, directories)
    report = Report(is_json=options.text("write-out") == "json")
    recovery = _Recovery(options, report)
    if options.is_set("dry-run"):
        with recovery.opened(names, directories, None):
            recovery.choose()
        report.end_dry_run()
        return
    with tempfile.SpooledTemporaryFile(
        REPORT_MEMORY_BYTES, "w+", encoding="utf-8", dir=str(layout.data_dir)
    ) as details:
        with create_data_directory(layout) as staging, recovery.opened(names, directories, staging.data_dir):
            member = recovery.build(staging, details)
            details.seek(0)
        report.end_built(member, details)


class _Recovery:
    """The open sources, and the choice among them."""

    def __init__(self, options: Options, report: Report) -> None:
        self._options, self._report = options, report
        self._sources: dict[str, Source] = {}

    @contextmanager
    def opened(
        self, names: Sequence[str], directories: Mapping[str, Layout], scratch_dir: Path | None
    ) -> Iterator[None]:
        """Read the facts of all sources, and keep their members from starting."""
        options, sources = self._options, self._sources
        try:
            with ExitStack() as stack:
                for name in names:
                    with _errors_of(name):
                        if name in directories:
                            sources[name] = DirectorySource(name, directories[name], options, stack)
                        elif arguments.is_url(name):
                            sources[name] = ArchiveSource(name, options)
                        else:
                            sources[name] = SnapshotSource(name, options, scratch_dir, stack)
                self._read_overlaps()
                yield
        except KeyboardInterrupt:
            with suppress(OSError):  # the terminal may be gone
                sys.stderr.write("Error: interrupted. Nothing was built, and no source was changed\n")
            raise

    def choose(self) -> Source:
        """Report the choice and return it. Raises CommandError if there is none."""
        decision, verified = self._decide(), set()
        for name, source in self._sources.items():
            if name != decision.chosen and isinstance(source, SnapshotSource):
                source.close()  # damage in other sources never makes a snapshot the choice
        # Damage matters only in the chosen source, and the search for it reads all keys.
        while decision.chosen is not None and decision.chosen not in verified:
            self._verify(decision.chosen)
            verified.add(decision.chosen)
            decision = self._decide()
        if decision.chosen is None or self._options.is_set("dry-run"):
            for name in self._sources:
                self._verify(name)
            decision = self._decide()
        self._report.show_sources(self._facts())
        chosen = self._require_choice(decision)
        self._report.show_choice(decision)
        return chosen

    def build(self, staging: Layout, details: IO[str]) -> NewMember:
        options = self._options
        directories = [one for one in self._sources.values() if isinstance(one, DirectorySource)]
        cluster = arguments.read_cluster(options, directories)
        source = self.choose()
        self._check_unknown_revisions(source.facts, directories)
        if options.text("root-password-file") and source not in directories:
            raise CommandError(
                "--root-password-file applies only if a data directory is chosen", EXIT_BAD_ARGUMENTS
            )
        target = Target(
            staging, cluster, options, lambda reached: self._new_revision(source, reached), details
        )
        with _errors_of(source.facts.name):
            try:
                revision = source.build(target)
            except NotRestorableError as error:
                if source.facts.damage or self._decide().code is not Code.NEWEST:
                    raise
                # Only a restore reads all files of an archive, so the choice did not know this damage.
                source.facts = replace(source.facts, damage=str(error).partition("\n")[0])
                return self.build(staging, details)
            except BackendError as error:
                raise CommandError(
                    f"cannot write {options.text('data-dir')} ({error}): is the disk full?"
                ) from error
        with open_lmdb(staging.backend) as backend:
            has_auth = backend.get(Bucket.AUTH, ENABLED_KEY) == b"\x01"
        old = [member for one in directories for member in one.members if member.name == cluster.local.name]
        client_url = next((url for member in old for url in member.client_urls), "CLIENT-URL")
        data_dir, wal_dir = options.text("data-dir"), options.text("wal-dir")
        if options.texts("from-wal-dir"):  # the member's usual flag would lead to its old log
            wal_dir = str(resolve_layout(data_dir, wal_dir).wal_dir)
        return NewMember(data_dir, wal_dir, cluster, client_url, revision, has_auth)

    def _facts(self) -> list[Facts]:
        return [source.facts for source in self._sources.values()]

    def _read_overlaps(self) -> None:
        """Add to each source's facts its entries near the ends of all logs."""
        windows = _merged([window for one in self._facts() for window in one.windows])
        for name, source in self._sources.items():
            with _errors_of(name), Progress(f"Comparing {name}", in_bytes=False):
                entries = {**source.facts.entries, **source.read_entries(windows)}
            source.facts = replace(source.facts, entries=entries)

    def _verify(self, name: str) -> None:
        self._sources[name].facts = self._sources[name].verified()

    def _decide(self) -> Decision:
        if name := self._options.text("choose"):
            return Decision(
                Code.REQUESTED, "--choose names it. Writes that only other sources have are left out", name
            )
        return decide(self._facts())

    def _require_choice(self, decision: Decision) -> Source:
        if decision.chosen is None:
            self._report.end_undecided(
                decision, arguments.choice_commands(list(self._sources), self._options)
            )
            raise CommandError(f"cannot decide, so nothing was built: {decision.reason}")
        return self._sources[decision.chosen]

    def _check_unknown_revisions(self, chosen: Facts, directories: Sequence[DirectorySource]) -> None:
        """Refuse if a restore may have raised the unreadable revision of another cluster's directory."""
        for other in (one.facts for one in directories if one.is_restored and one.facts.revision is None):
            is_same = other.name == chosen.name or are_related(chosen, other)
            if not is_same and self._options.text("choose") and "bump-revision" not in self._options.given:
                raise CommandError(
                    f"the last revision of {other.name} is unknown, and a restore may have raised it. Pass a "
                    "--bump-revision above every revision that clients have seen"
                )

    def _new_revision(self, chosen: Source, reached: int) -> int:
        # Only the replay shows a directory's exact revision, which a snapshot may exceed.
        chosen.facts = replace(chosen.facts, revision=reached, pending_writes=0)
        self._require_choice(self._decide())
        highest = max(source.highest_revision() for source in self._sources.values())
        revision = highest + self._options.number("bump-revision")
        if revision > REVISION_MAX // 2:
            raise CommandError(f"revision {revision} would leave too few revisions", EXIT_BAD_ARGUMENTS)
        return revision


def _merged(windows: Sequence[range]) -> list[range]:
    merged: list[range] = []
    for window in sorted(windows, key=lambda one: one.start):
        if merged and window.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, window.stop))
        else:
            merged.append(window)
    return merged


@contextmanager
def _errors_of(name: str) -> Iterator[None]:
    """Turn the errors of reading a source into a CommandError that names it."""
    try:
        yield
    except SettingError as error:  # an invalid URL may contain a password
        raise CommandError(str(error), EXIT_BAD_ARGUMENTS) from error
    except (BackupError, bolt.CorruptFile, CorruptStore) as error:
        raise CommandError(f"{name}: {error}") from error
    except sqlite3.OperationalError as error:
        raise CommandError(
            f"cannot copy the log of {name} ({error}): set TMPDIR to a directory with space"
        ) from error

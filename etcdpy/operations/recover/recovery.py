"""The steps of `recover`: open the sources, choose one, build the member, and report.

`decision` makes the choice from facts. This module gathers those facts, and keeps the new revision above all
that clients may have seen. If a revision were used twice, watches and caches would miss changes without an
error. Clients may have seen revisions that no source has, so the new one is the highest known revision plus a
large *bump* (`--bump-revision`).

A *description* is a file that stands in for a data directory on another machine. With `--in-place`, the new
member replaces an old one, whose data is *set aside*. `--go-back` undoes that.
"""

import os
import sqlite3
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

from etcdpy.config import image_variables
from etcdpy.config.image_variables import PASSWORD, PASSWORD_FILE
from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.foundation.paths import is_file
from etcdpy.operations.backup.errors import BackupError, DamagedError, NotRestorableError, SettingError
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.fencing.files import Notes, write_notes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import open_catalog
from etcdpy.operations.offline.damage_check import is_bbolt
from etcdpy.operations.offline.database import REVISION_MAX
from etcdpy.operations.offline.new_member import MemberData, write_new_member
from etcdpy.operations.offline.revision_bump import BUMP_MAX, REVISION_MARGIN, SUGGESTED_BUMP, default_bump
from etcdpy.operations.recover import arguments
from etcdpy.operations.recover.archive import ArchiveSource
from etcdpy.operations.recover.continuation import continued
from etcdpy.operations.recover.decision import (
    Code,
    Decision,
    are_related,
    decide,
    is_superseded,
    last_shared_request,
)
from etcdpy.operations.recover.description import DescriptionSource, describe_data, is_description
from etcdpy.operations.recover.directory import DirectorySource
from etcdpy.operations.recover.exchange import find_own_data
from etcdpy.operations.recover.losses import Result, count_left_out, describe_left_out, describe_losses
from etcdpy.operations.recover.old_members import check_voters_stopped
from etcdpy.operations.recover.replaced import OldData, Replaced, read_copies, read_copy, summarize
from etcdpy.operations.recover.report import Choice, NewMember, RecoveryReport
from etcdpy.operations.recover.requests import Build, Replace
from etcdpy.operations.recover.scope import Scope
from etcdpy.operations.recover.snapshot import SnapshotSource
from etcdpy.operations.recover.source import MemberSource
from etcdpy.operations.recover.way_back import find_rejected
from etcdpy.operations.salvage.accounts import with_root_password
from etcdpy.operations.salvage.source import check_source, read_root_password
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.server.report.backup_settings import ORIGIN_KEY, Origin
from etcdpy.state.auth.store import ENABLED_KEY
from etcdpy.state.mvcc import CorruptStore
from etcdpy.storage import bolt, wal
from etcdpy.storage.backend import BackendError, Bucket
from etcdpy.storage.wal.entry_reader import EntryUnavailable
lazy from etcdpy.operations.recover.facts import Facts
lazy from etcdpy.operations.recover.source import Loaded, Source
lazy from etcdpy.server.startup.bootstrap import Layout


class AuthenticationIsOff(CommandError):
    """The new cluster would be open, although `--require-auth` is set or the replaced data has a login."""


class Recovery:
    """The open sources, and the choice among them."""

    def __init__(self, request: Build, report: RecoveryReport) -> None:
        self._request = request
        self._layout = request.member.layout
        self._lock_timeout_s = request.member.lock_timeout_s
        self._other_members = request.other_members if isinstance(request, Replace) else ()
        self._checks_peers = isinstance(request, Replace) and request.checks_peers
        self._may_drop_login = isinstance(request, Replace) and request.may_drop_login
        self._report = report
        self._sources: dict[str, Source] = {}
        self._directories: list[DirectorySource] = []
        self._descriptions: list[DescriptionSource] = []
        self._archives: list[ArchiveSource] = []
        self._snapshots: list[SnapshotSource] = []
        self._replaced: Replaced | None = None
        """The old data that `--in-place` replaces. None without that flag."""
        self._rejected: set[int] = set()
        """The ids of the clusters that `--go-back` has set aside. Only `--choose` can select their data."""

    @contextmanager
    def opened(
        self, names: Sequence[str], directories: Mapping[str, Layout], scratch_dir: Path | None
    ) -> Iterator[None]:
        """Read the facts of all sources, and keep their members from starting."""
        try:
            with ExitStack() as stack:
                self._open_members(names, directories, stack)
                self._rejected = self._find_rejected()
                opened = {source.facts.name: source for source in self._members_data}
                self._sources = {
                    name: source
                    for name in names
                    if (source := opened.get(name) or self._open_backup(name, scratch_dir, stack)) is not None
                }
                self._check_successor()
                self._read_overlaps()
                yield
        except KeyboardInterrupt:
            with suppress(OSError):  # the terminal may be gone
                sys.stderr.write("Error: interrupted. Nothing was built, and no source was changed\n")
            raise

    def preview(self) -> None:
        """Report the choice and what it leaves out. Raises CommandError if there is none."""
        source, decision = self._choose()
        self._check_unknown_revisions(source.facts)
        if isinstance(source, ArchiveSource):
            with errors_of(source.facts.name):
                source.check_moment()
        is_settled = decision.code is Code.REQUESTED or decision.base is not None
        if isinstance(source, DirectorySource) and source.needs_salvage and not is_settled:
            # Only the salvage itself shows whether it loses data.
            with self._loaded_for_trial(source) as loaded:
                self._check_losses(source, loaded)
        login = self._find_login(self._find_scope(None), self._report_omissions(source, decision))
        # A script sets the other members aside after its dry run, so the refusal has to come now.
        if login and decision.base is None and not isinstance(source, DescriptionSource):
            with self._loaded_for_trial(source) as loaded:
                self._check_auth(loaded.data, login)
        if isinstance(source, DescriptionSource) and source.data is not None:
            self._report.show_other_member(source.member_name or f"{source.facts.member_id:x}")

    def show_description(self) -> None:
        """Add the description of the only source to the JSON report, if that source is a directory.

        Another machine can then compare this directory with its own sources. That is useful even if this
        directory cannot be chosen without `--choose`.
        """
        if len(self._sources) == len(self._directories) == 1 and self._report.is_json:
            (directory,) = self._directories
            self._verify(directory)
            copies = read_copies(directory.layout, self._lock_timeout_s)
            description = describe_data(summarize(directory), directory, copies, in_use=directory.in_use)
            self._report.add_description(description)

    def build(self, staging: Layout, details: IO[str]) -> NewMember:
        """Write the new member, and describe its data in `details`. Raises CommandError."""
        request = self._request
        data_dir = request.member.data_dir
        cluster = arguments.read_cluster(request, self._directories, self._replaced)
        root_hash = read_root_password(request.cluster.root_password_file)
        try:
            with ExitStack() as stack:
                source, decision, loaded = self._load(staging.data_dir, stack)
                self._check_losses(source, loaded)
                # A salvage writes its corrections as new revisions. There can be more of them than a small
                # `--bump-revision` adds, and the new revision must be above them too.
                revision = max(self._new_revision(source, loaded.revision), loaded.data.last_record + 1)
                data = loaded.data if root_hash is None else with_root_password(loaded.data, root_hash)
                data = self._with_parent_timeline(data, source)
                scope = self._find_scope(staging.data_dir)
                left_out = self._report_omissions(source, decision)
                has_auth = self._check_auth(data, self._find_login(scope, left_out))
                # The source note says that the source's cluster may still be running, as in a drill. A
                # snapshot that replaces other data needs no note, because it names no timeline.
                is_snapshot = source in self._snapshots
                if not (scope and scope.replaced) or (
                    source.facts.name in scope.copied_names and not is_snapshot
                ):
                    archived = {old.facts.timeline: old.timeline_revision for old in self._archives}
                    data = data.with_source_note(archived)
                removed = frozenset() if scope is None else scope.member_ids
                with errors_of(source.facts.name):
                    write_new_member(data, staging, cluster, revision, removed)
                if scope and (record := scope.record(source.facts, left_out, revision)):
                    record = replace(record, is_rewind=self._has_moment)
                    write_notes(wal.RealFiles(), staging.wal_dir, cluster.id, Notes(record))
                loaded.describe(details, revision)
        except BackendError as error:
            raise CommandError(f"cannot write {data_dir} ({error}): is the disk full?") from error
        self._check_stopped()  # a member may have started meanwhile
        details.seek(0)
        records = [old.member for old in self._old_data() if old.member is not None]
        records += [member for directory in self._directories for member in directory.members]
        # The report suggests a client URL from the old records of this member. A member with a new peer URL
        # has probably moved, so its old client URL leads nowhere, or to another server.
        local = cluster.local
        unmoved = [
            old for old in records if old.name == local.name and set(old.peer_urls) == set(local.peer_urls)
        ]
        urls = [url for member in unmoved for url in member.client_urls]
        # The report prints the command that starts the new member. With `--from-wal-dir`, the member's usual
        # `--wal-dir` would lead to its old log, so the command has to name the new one.
        wal_dir = str(self._layout.wal_dir) if request.member.source_wal_dirs else request.member.wal_dir
        fenced = removed if scope is not None and scope.fences else None
        client_url = urls[0] if urls else ""
        return NewMember(data_dir, wal_dir, cluster, client_url, revision, has_auth, fenced)

    def _open_members(
        self, names: Sequence[str], directories: Mapping[str, Layout], stack: ExitStack
    ) -> None:
        """Open the directories, the descriptions, and the data that `--in-place` replaces."""
        timeout_s = self._lock_timeout_s
        for name, layout in directories.items():
            with errors_of(name):
                self._directories.append(DirectorySource(name, layout, timeout_s, stack))
        others = self._other_members
        files = dict.fromkeys([*filter(is_description, names), *filter(is_file, others)])
        descriptions = [DescriptionSource(name) for name in files]
        if isinstance(self._request, Replace):
            with errors_of(self._request.member.data_dir):
                descriptions = self._without_own(descriptions, names, stack)
                self._replaced = Replaced(self._layout, self._directories, timeout_s, stack)
            for layout in arguments.find_other_members(others, self._request.member):
                self._replaced.add_directory(layout, self._directories, timeout_s, stack)
            for description in descriptions:
                self._replaced.add_description(description, is_other_member=description.facts.name in others)
            self._check_stopped()
        for description in descriptions:
            for directory in self._directories:
                if description.is_about(directory.facts):
                    description.check_matches(directory.facts, directory.layout.data_dir)
        self._descriptions = [source for source in descriptions if source.facts.name in names]

    def _without_own(
        self, descriptions: list[DescriptionSource], names: Sequence[str], stack: ExitStack
    ) -> list[DescriptionSource]:
        """Return the descriptions of other members. If one describes this member, open its directory instead.

        A description has no keys, so only the directory itself can be built from.
        """
        own = find_own_data(self._layout)
        if not descriptions or own is None or is_bbolt(own.backend):
            return descriptions
        facts = read_copy(own, self._lock_timeout_s).facts
        for description in descriptions:
            if description.is_about(facts):
                description.check_matches(facts, own.data_dir)
                if (name := description.facts.name) in names:
                    check_source(own, self._request.member.allows_missing_log)
                    self._directories.append(DirectorySource(name, own, self._lock_timeout_s, stack))
        return [description for description in descriptions if not description.is_about(facts)]

    def _open_backup(self, name: str, scratch_dir: Path | None, stack: ExitStack) -> Source | None:
        """Open a snapshot or an archive. Return None for an empty archive that is not needed."""
        sources = self._request.sources
        with errors_of(name):
            if not arguments.is_url(name):
                path = sources.path_of(name)
                snapshot = SnapshotSource(name, path, scratch_dir, stack, needs_digest=sources.needs_digest)
                self._snapshots.append(snapshot)
                return snapshot
            catalog = open_catalog(name, sources.access)
            if not catalog.timelines and not sources.may_choose(name):
                self._report.warnings.append(
                    f"{name} is empty. If clients may have seen a higher revision than the new member's, "
                    "recover again with a larger --bump-revision"
                )
                return None
            replaced = self._replaced_source
            self._archives.append(
                ArchiveSource(
                    name, catalog, self._request, self._members_data, replaced, self._rejected, scratch_dir
                )
            )
            return self._archives[-1]

    @contextmanager
    def _loaded_for_trial(self, source: Source) -> Iterator[Loaded]:
        with (
            errors_of(source.facts.name),
            tempfile.TemporaryDirectory() as path,
            source.load(Path(path), self._request) as loaded,
        ):
            yield loaded

    def _find_login(self, scope: Scope | None, left_out: Mapping[str, int | None]) -> str:
        """Return the name of replaced data that has a login which the result may lack, or ""."""
        if scope is None or self._replaced is None or self._may_drop_login:
            return ""
        logins = (old.facts for old in (*self._replaced.latest, *scope.replaced) if old.facts.has_login)
        # If the result has all writes of the old data and still lacks its login, a later `auth disable` has
        # removed the login on purpose. But old data without keys or logged writes gets a count of 0 without
        # any comparison, although it can have a login. So its count proves nothing.
        return next((old.name for old in logins if left_out.get(old.name) != 0 or not old.has_data), "")

    def _check_auth(self, data: MemberData, login: str) -> bool:
        """Return whether the data has authentication. Raises CommandError if it needs it."""
        switch = dict(data.contents.items(Bucket.AUTH)).get(ENABLED_KEY)
        has_auth = switch == b"\x01"
        variables = {name: os.environ[name] for name in (PASSWORD, PASSWORD_FILE) if name in os.environ}
        password, unusable = image_variables.read_root_password(variables)
        will_have_auth = switch is None and bool(password)
        if (login or self._request.cluster.requires_auth) and not (has_auth or will_have_auth):
            missing = unusable[0].cause if unusable else f"{PASSWORD} is not set"
            cause = missing if switch is None else "`auth disable` has turned it off"
            remedy = f"To give up any login that {login} has, pass --without-login. " if login else ""
            raise AuthenticationIsOff(
                f"this data has no authentication, and {cause}. Anyone could use the cluster, so nothing was "
                f"built. {remedy}{SEE_RECOVERY}"
            )
        return has_auth

    def _check_losses(self, source: Source, loaded: Loaded) -> None:
        """Refuse a salvage that loses data, unless `--choose` names its source.

        A script starts the members as soon as this command succeeds, and nobody reads the report before.
        """
        if not loaded.losses:
            return
        name = source.facts.name
        if not self._request.sources.chosen:
            decision = Decision(Code.SALVAGE, f"{name} is damaged, and salvaging it loses data")
            self._require_choice(decision, {name: loaded.losses})
        source.facts = replace(source.facts, damage=source.facts.damage or "its salvage has lost data")

    def _load(self, scratch_dir: Path, stack: ExitStack) -> tuple[Source, Decision, Loaded]:
        """Choose the best source and load its data.

        Damage in an archive may appear only now, because only loading reads all its files. The damage is then
        added to the facts, and the choice is made again.
        """
        while True:
            source, decision = self._choose()
            self._check_unknown_revisions(source.facts)
            base = self._sources[decision.base or source.facts.name]
            with errors_of(base.facts.name):
                try:
                    if base is source:
                        return source, decision, stack.enter_context(source.load(scratch_dir, self._request))
                    loading = continued(base, source, scratch_dir, self._request, decision.shared_index)
                    return source, decision, stack.enter_context(loading)
                except NotRestorableError as error:
                    if decision.code is not Code.NEWEST:
                        raise
                    base.facts = replace(base.facts, damage=str(error).partition("\n")[0])
                except DamagedError, EntryUnavailable, UnreadableEntry:
                    if base is source:
                        raise
                    source.facts = replace(source.facts, unbroken_from=0)

    def _choose(self) -> tuple[Source, Decision]:
        """Report the choice and return it. Raises CommandError if there is none."""
        decision = self._decide()
        verified: set[str] = set()
        while True:
            # The search for damage reads all keys, so verify only the sources that would be used. Damage can
            # change the choice, so repeat until the chosen sources are verified.
            needs_all = decision.chosen is None or self._request.is_dry_run
            needed = [name for name in self._sources if needs_all or name in (decision.chosen, decision.base)]
            if verified.issuperset(needed):
                break
            for name in set(needed) - verified:
                self._verify(self._sources[name])
            verified.update(needed)
            decision = self._decide()
        self._report.show_sources(self._facts())
        for archive in self._archives:
            self._report.show_left_out(archive.facts.name, archive.choice.left_out)
        chosen = self._require_choice(decision)
        self._report.show_choice(decision)
        for snapshot in self._snapshots:
            if snapshot is not chosen and not snapshot.facts.continued_by:
                snapshot.close()
        return chosen, decision

    def _with_parent_timeline(self, data: MemberData, chosen: Source) -> MemberData:
        """Note in the new data up to which index the chosen directory equals an archive's timeline.

        The new cluster starts its own timeline in the archive, and names the old timeline and this index as
        its origin. The old member knew only how far it had seen the archive, which may be too low, or knew
        nothing. The comparison of the two logs gives a better index.
        """
        for archive in self._archives if chosen in self._directories else ():
            if index := last_shared_request(chosen.facts, archive.facts):
                notes = dict(data.backup_notes)
                origin = Origin(archive.facts.timeline, index).encode()
                # A forced member has started a timeline of its own, but its log also shares entries with that
                # timeline's parent. So a timeline that the data names already must stay.
                if notes.get(ORIGIN_KEY, origin).startswith(archive.facts.timeline.encode()):
                    return replace(data, backup_notes=(notes | {ORIGIN_KEY: origin}).items())
        return data

    def _facts(self) -> list[Facts]:
        return [source.facts for source in self._sources.values()]

    @property
    def _members_data(self) -> list[MemberSource]:
        """The sources that are directories or their descriptions."""
        return [*self._directories, *self._descriptions]

    @property
    def _replaced_source(self) -> DirectorySource | None:
        return None if self._replaced is None else self._replaced.source

    @property
    def _unlisted(self) -> list[MemberSource]:
        """The readable data that is replaced without being a source."""
        others = [] if self._replaced is None else self._replaced.other_sources
        return [
            source
            for source in (self._replaced_source, *others)
            if source and source not in self._members_data
        ]

    def _old_data(self) -> list[OldData]:
        return [] if self._replaced is None else [*self._replaced.all, *self._replaced.others]

    def _find_rejected(self) -> set[int]:
        described = filter(None, (source.data for source in self._descriptions))
        return find_rejected([*self._old_data(), *map(summarize, self._directories), *described])

    def _read_overlaps(self) -> None:
        """Add to each source's facts its entries near the ends of all logs."""
        sources = [*self._sources.values(), *self._unlisted]
        windows = _merged([window for source in sources for window in source.facts.windows])
        for source in sources:
            name = source.facts.name
            with errors_of(name), Progress(f"Comparing {name}", in_bytes=False):
                entries = {**source.facts.entries, **source.read_entries(windows)}
            source.facts = replace(source.facts, entries=entries)

    def _verify(self, source: Source) -> None:
        source.facts = source.verified()
        for snapshot in self._snapshots:
            if isinstance(source, DirectorySource) and snapshot.is_continued_by(source):
                names = snapshot.facts.continued_by | {source.facts.name}
                snapshot.facts = replace(snapshot.facts, continued_by=names)

    def _decide(self) -> Decision:
        """Choose a source, with an exception for clusters that `--go-back` has set aside.

        Such a cluster can have the newest data, but the operator has already rejected it once. So it is used
        only if `--choose` names it.
        """
        decision = self._decide_by_writes()
        requested = self._request.sources.chosen
        if decision.chosen is not None:
            if requested or self._sources[decision.chosen].facts.cluster_id not in self._rejected:
                return decision
            reason = f"{decision.chosen} has the newest data, but of a cluster that --go-back has set aside"
            decision = Decision(Code.REJECTED, reason)
        offered = [facts for facts in self._facts() if requested in ("", facts.name)]
        wanted = [facts for facts in offered if facts.cluster_id not in self._rejected]
        if not (self._rejected and wanted):
            return decision
        best = decide(wanted)
        source = self._sources.get(best.chosen or "")
        if isinstance(source, ArchiveSource) and source.choice.doubt:
            return replace(decision, recommended=f"{best.chosen} --timeline={source.facts.timeline}")
        return replace(decision, recommended=None if best.base else best.chosen)

    def _decide_by_writes(self) -> Decision:
        requested = self._request.sources.chosen
        for archive in self._archives:
            name = archive.facts.name
            choice = archive.choice
            if choice.doubt and requested in ("", name):
                recommended = f"{name} --timeline={choice.recommended}" if choice.recommended else None
                return Decision(Code.TIMELINE, f"in {name}, {choice.doubt}", recommended=recommended)
        if requested:
            reason = "--choose names it. Writes that only other sources have are left out"
            return Decision(Code.REQUESTED, reason, requested)
        decision = decide(self._contenders())
        if decision.chosen and any(archive.choice.left_out for archive in self._archives):
            return replace(
                decision, reason=f"{decision.reason}. Writes that only other timelines have are left out"
            )
        return decision

    def _contenders(self) -> list[Facts]:
        """Return the sources to choose from, without those that an earlier recovery has fully kept.

        If `recover` is repeated, its first result is a source beside the old ones. They have different
        cluster ids, so `decide` would refuse to choose.
        """
        results = [(source.facts, source.record) for source in self._members_data if source.record]
        return [old for old in self._facts() if not any(is_superseded(old, *result) for result in results)]

    def _require_choice(self, decision: Decision, losses: Mapping[str, Sequence[str]] = {}) -> Source:
        """Return the chosen source, or report the choices. `losses` has those that are already known."""
        if decision.chosen is not None:
            return self._sources[decision.chosen]
        choices = {}
        for name, source in self._sources.items():
            if isinstance(source, ArchiveSource) and source.choice.doubt:
                for timeline in source.choice.candidates:
                    flag = f"--timeline={timeline}"
                    command = self._request.caller.command_with(f"--choose={name}", flag)
                    choices[f"{name} {flag}"] = Choice(
                        command, source.describe_losses(timeline, self._facts())
                    )
            elif self._request.sources.may_choose(name):
                command = self._request.caller.command_with(f"--choose={name}")
                choices[name] = Choice(
                    command, losses.get(name) or describe_losses(source.facts, self._facts())
                )
        self._report.end_undecided(decision, choices)
        raise CommandError(f"cannot decide, so nothing was built: {decision.reason}")

    def _find_scope(self, scratch_dir: Path | None) -> Scope | None:
        """Return the clusters that the new one replaces, or None without `--in-place`.

        A recovery into another directory may be a drill. Its cluster is still in use, and must not be fenced.
        """
        if self._replaced is None:
            return None
        scope = Scope(
            self._replaced,
            list(self._sources.values()),
            arguments.read_cluster(self._request, self._directories, self._replaced).local.peer_urls,
            scratch_dir,
            checks_peers=self._checks_peers,
        )
        self._report.warnings += scope.warnings
        self._report.show_scope(scope.replaced_names, scope.copied_names, fences=scope.fences)
        return scope

    def _check_stopped(self) -> None:
        if self._replaced is not None and self._checks_peers:
            check_voters_stopped([self._replaced.members])

    def _check_successor(self) -> None:
        """Refuse if the sources predate an earlier recovery whose cluster may have served clients.

        A directory is *fenced* when its member has found that a recovered cluster has replaced its own. That
        cluster began at least one margin above the old revisions. If no source has its data, its writes are
        lost, and the default bump may not get above its revisions.
        """
        for directory in (*self._members_data, *self._unlisted):
            is_known = self._highest_revision() > directory.facts.revision_max + REVISION_MARGIN // 2
            if not directory.is_fenced or is_known:
                continue
            problem = (
                f"{directory.facts.name} is fenced, so its cluster was recovered before, and no source has "
                "the writes and revisions since then"
            )
            if self._replaced is not None and self._request.cluster.bump is None:
                raise CommandError(
                    f"{problem}. Start that cluster and join it, or add its data or its --backup-url as a "
                    f"source. If it is lost for good, pass {SUGGESTED_BUMP}"
                )
            self._report.warnings.append(problem)

    def _highest_revision(self) -> int:
        revisions = [source.highest_revision() for source in self._sources.values()]
        return max(revisions + [old.facts.revision_max for old in self._old_data()])

    def _report_omissions(self, chosen: Source, decision: Decision) -> dict[str, int | None]:
        """Report the writes that the result lacks. Return their number for all data that was compared."""
        compared = self._compared(chosen.facts)
        record = chosen.record if isinstance(chosen, MemberSource) else None
        result = Result(chosen.facts, record, decision, self._sources.keys(), self._has_moment)
        left_out = {other.name: count_left_out(result, other) for other in compared}
        self._report.show_left_out_writes({name: writes for name, writes in left_out.items() if writes != 0})
        for other in compared:
            if left_out[other.name] != 0 and other.name != chosen.facts.name:
                self._report.warnings.append(describe_left_out(chosen.facts, other, left_out[other.name]))
        self._report.warnings += self._omissions(chosen.facts)
        return left_out

    def _compared(self, chosen: Facts) -> list[Facts]:
        """Return the sources, and the data that is exchanged or set aside."""
        compared = [*self._facts(), *(source.facts for source in self._unlisted)]
        if self._replaced is not None:
            listed = {directory.layout.data_dir.resolve() for directory in self._directories}
            names = {facts.name for facts in compared}
            others = [*self._replaced.own_data(chosen), *(old.facts for old in self._replaced.other_data)]
            compared += [
                old for old in others if old.name not in names and Path(old.name).resolve() not in listed
            ]
        return compared

    @property
    def _has_moment(self) -> bool:
        return self._request.sources.moment != Moment()

    def _omissions(self, chosen: Facts) -> Iterator[str]:
        """Yield the other warnings about data that is not used."""
        if self._has_moment:
            yield f"the writes in {chosen.name} after the requested moment are left out"
        for snapshot in (source.facts for source in self._snapshots):
            if snapshot.revision == chosen.revision_max and snapshot.committed > chosen.last_index:
                yield f"{snapshot.name} has later entries. Any changes of leases or users are left out"
        if not self._archives and any(source.place for source in (*self._members_data, *self._unlisted)):
            yield "the cluster's --backup-url is not among the sources. Any later writes in it are left out"
        for old in self._old_data():
            is_known = old.facts.name == chosen.name or are_related(chosen, old.facts)
            if old.facts.revision is None and not is_known:
                yield (
                    f"the last revision of {old.facts.name} cannot be read. Ignore this, unless clients have "
                    "seen a revision above the new member's; then recover again with a larger --bump-revision"
                )

    def _check_unknown_revisions(self, chosen: Facts) -> None:
        """Refuse if a directory that is not chosen may have a far higher revision than any that is known.

        A restore can raise the revision by any amount. If the revision of a restored directory cannot be
        read, the default bump may not get above it.
        """
        # Data that is not a source usually causes only a warning. But `--other-member` comes from a script,
        # and nobody reads its warnings before the members start. So that data is checked too.
        unlisted = self._unlisted if self._other_members else []
        for source in (*self._members_data, *unlisted):
            other = source.facts
            is_same = other.name == chosen.name or are_related(chosen, other)
            is_passed_over = source in unlisted or bool(self._request.sources.chosen)
            is_unknown = source.is_restored and other.revision is None and not is_same
            if is_unknown and is_passed_over and self._request.cluster.bump is None:
                raise CommandError(
                    f"the last revision of {other.name} is unknown, and a restore may have raised it. Pass "
                    f"{SUGGESTED_BUMP}"
                )

    def _new_revision(self, chosen: Source, reached: int) -> int:
        """Return the new member's revision. `reached` is the revision of the loaded data."""
        # Until its log was replayed, a directory's revision was only an upper bound. The exact one may be
        # below that of a snapshot, so make the decision again.
        chosen.facts = replace(chosen.facts, revision=reached, pending_writes=0)
        self._require_choice(self._decide())
        highest = self._highest_revision()
        if self._request.cluster.bump is not None:
            revision = highest + self._request.cluster.bump
        else:
            # Data that was set aside shows that an earlier recovery has begun a cluster one bump above it.
            # That cluster may have served clients and be lost by now, so stay above its revisions too.
            kept = [source for source in (*self._members_data, *self._unlisted) if not source.in_use]
            highest = max([highest, *(source.facts.revision_max + BUMP_MAX for source in kept)])
            revision = highest + default_bump()
        revision = max(revision, self._request.cluster.min_revision)
        if revision > REVISION_MAX // 2:
            raise CommandError(f"revision {revision} would leave too few revisions", EXIT_BAD_ARGUMENTS)
        return revision


def _merged(windows: Sequence[range]) -> list[range]:
    merged: list[range] = []
    for window in sorted(windows, key=lambda candidate: candidate.start):
        if merged and window.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, window.stop))
        else:
            merged.append(window)
    return merged


@contextmanager
def errors_of(name: str) -> Iterator[None]:
    """Turn the errors of reading a source into a CommandError that names it."""
    try:
        yield
    except SettingError as error:  # without `name`, because an invalid URL may contain a password
        raise CommandError(str(error), EXIT_BAD_ARGUMENTS) from error
    except (BackupError, bolt.CorruptFile, CorruptStore) as error:
        raise CommandError(f"{name}: {error}") from error
    except sqlite3.OperationalError as error:
        raise CommandError(
            f"cannot copy the log of {name} ({error}): set TMPDIR to a directory with space"
        ) from error

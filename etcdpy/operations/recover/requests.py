"""What an operator can ask of `recover`: one class for each form of the command. `forms.run` executes them.

Paths are texts, because messages and reports repeat them as the operator wrote them.
"""

from dataclasses import dataclass
from pathlib import Path

from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.offline.data_directory import resolve_layout
lazy from etcdpy.operations.backup.moments import Moment
lazy from etcdpy.operations.offline.archives import ArchiveAccess
lazy from etcdpy.server.startup.bootstrap import Layout

# The source name that stands for `Sources.snapshot_path`.
SNAPSHOT = "snapshot"


@dataclass(frozen=True, slots=True)
class TargetMember:
    """The member that a request is about, and the settings for opening its and other members' directories.

    Attributes:
        data_dir: may be empty in a dry run.
        wal_dir: empty if the log is inside the data directory.
        source_wal_dirs: the separate log directories of the sources, as SOURCE=PATH. PATH alone is enough if
            only one source is a directory. A form without sources refuses them.
        is_new_disk: whether a member's directory may be missing, or have only other files.
    """

    data_dir: str
    wal_dir: str
    source_wal_dirs: tuple[str, ...]
    lock_timeout_s: float
    allows_missing_log: bool
    is_new_disk: bool

    @property
    def layout(self) -> Layout:
        return resolve_layout(self.data_dir, self.wal_dir)


@dataclass(frozen=True, slots=True)
class Caller:
    """How the recovery was started, so that its output can name the next command.

    Attributes:
        digest: identifies the command line. A run that finishes an interrupted one with the same digest has
            nothing more to do.
        rerun: the command line without `--dry-run`, split at the place where flags can be added.
        script: the command of the calling script, which is printed in place of `rerun`; or empty.
        resume_command: the command that a member prints if an interrupted run keeps it from starting.
    """

    is_json: bool
    digest: str
    rerun: tuple[tuple[str, ...], tuple[str, ...]]
    script: str
    resume_command: str

    def command_with(self, *flags: str) -> str:
        """Return the command with more flags. It keeps all sources, as their revisions still count."""
        if self.script:
            return f"{self.resume_command or self.script} {SHELL.command(flags)}"
        before, after = self.rerun
        return SHELL.command([*before, *flags, *after])


@dataclass(frozen=True, slots=True)
class Sources:
    """The data to recover from.

    Attributes:
        names: the paths of directories, descriptions and snapshots, and the URLs of archives.
        chosen: the name that the operator has chosen, or empty to take the best.
        snapshot_path: the file of the source called `SNAPSHOT`, if that name is no path. It may be a pipe.
        needs_digest: whether a snapshot must end with its hash.
        timeline_id, moment: the point in an archive. By default it is the newest that fits the directories.
    """

    names: tuple[str, ...]
    chosen: str
    snapshot_path: str | None
    needs_digest: bool
    access: ArchiveAccess
    timeline_id: str | None
    moment: Moment

    def path_of(self, name: str) -> Path:
        return Path(self.snapshot_path if name == SNAPSHOT and self.snapshot_path is not None else name)

    def may_choose(self, name: str) -> bool:
        return self.chosen in ("", name)


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The cluster to build, which has one member.

    Attributes:
        name, peer_urls, initial_cluster: as the server's settings. If empty, those of the old member apply.
        token_prefix: the start of the cluster token. The rest is random.
        bump: what to add to the highest known revision, or None for the default.
        root_password_file: a file with a new password for root, or empty.
        requires_auth: whether to refuse data that has no authentication.
    """

    name: str
    peer_urls: str
    initial_cluster: str
    token_prefix: str
    bump: int | None
    min_revision: int
    root_password_file: str
    requires_auth: bool


@dataclass(frozen=True, slots=True)
class Request:
    """The part that all forms share."""

    member: TargetMember
    caller: Caller


@dataclass(frozen=True, slots=True)
class Describe(Request):
    """Describe a member's data, so that another machine can compare it with its own."""


@dataclass(frozen=True, slots=True)
class Build(Request):
    """Build a member in a new directory. A dry run only reports which source would be chosen."""

    sources: Sources
    cluster: NewCluster
    is_dry_run: bool


@dataclass(frozen=True, slots=True)
class Replace(Build):
    """Build a member in the place of an old one, whose data is kept.

    Attributes:
        other_members: their directories, which are set aside, or their descriptions.
        checks_peers: whether to verify that the old members have stopped. Only then are they fenced.
        may_drop_login: whether the result may lack the authentication that the old data has.
    """

    other_members: tuple[str, ...]
    checks_peers: bool
    may_drop_login: bool


@dataclass(frozen=True, slots=True)
class Finish(Request):
    """Finish the exchange of a member's data that an earlier run has left halfway."""


@dataclass(frozen=True, slots=True)
class SetAside(Request):
    """Keep a member's data as a copy, so that the member can join the recovered cluster."""


@dataclass(frozen=True, slots=True)
class GoBack(Request):
    """Put back the data that a recovery has kept. A dry run only prints the plan.

    Attributes:
        target: a cluster id, the name or path of a copy, or `previous`.
        other_members: their directories, which go back too. In a dry run, the descriptions of all members.
        checks_peers: whether to verify that the members of the current cluster have stopped.
    """

    target: str
    other_members: tuple[str, ...]
    checks_peers: bool
    is_dry_run: bool

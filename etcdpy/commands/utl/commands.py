"""The command tree of `etcdpyutl`: names, usage lines, flags and descriptions. The wording matches etcdutl's.

Also contains the commands that read no files: `version` and `completion`.
"""

import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from etcdpy.commands.commandline.completion import SHELLS, completion_script, parse_shell
from etcdpy.commands.commandline.parser import Command, Flag, Form, UsageError, define_command
from etcdpy.commands.commandline.version import API_VERSION, version_text
from etcdpy.commands.utl.file_commands import defrag, export_member, hashkv, import_member, migrate
from etcdpy.commands.utl.link import link
from etcdpy.commands.utl.snapshot import restore, status
from etcdpy.commands.utl.verify import verify
from etcdpy.operations.invocation.options import Options, Seconds
lazy from etcdpy.commands.utl.backup import run_command
lazy from etcdpy.commands.utl.recover_cluster import recover_cluster
lazy from etcdpy.commands.utl.recover_command import recover
lazy from etcdpy.commands.utl.salvage_command import salvage

NAME: Final = "etcdpyutl"


def version(arguments: Sequence[str], options: Options) -> None:
    """Print the etcdpy version and the etcd API version."""
    sys.stdout.write(version_text(NAME))


def completion(arguments: Sequence[str], options: Options) -> None:
    """Print the completion script for a shell."""
    sys.stdout.write(completion_script(ROOT, parse_shell(ROOT, arguments)))


def hashkv_with_usage(arguments: Sequence[str], options: Options) -> None:
    """Run `hashkv`. This is the only command that shows its usage if the number of arguments is wrong."""
    if len(arguments) != 1:
        raise UsageError(f"accepts 1 arg(s), received {len(arguments)}", ROOT.child("hashkv"))
    hashkv(arguments, options)


def run_salvage(arguments: Sequence[str], options: Options) -> None:
    """Run `salvage`. Naming it in the command tree would load the code that applies log entries."""
    salvage(arguments, options)


def run_recover(arguments: Sequence[str], options: Options) -> None:
    recover(arguments, options)


def run_recover_cluster(arguments: Sequence[str], options: Options) -> None:
    recover_cluster(arguments, options)


WRITE_OUT = Flag(
    "write-out",
    "simple",
    "set the output format (fields, json, protobuf, simple, table)",
    short="w",
)
TIMEOUT = Flag(
    "timeout", Seconds(10), "time to wait to obtain a file lock on db file, 0 to block indefinitely"
)
DATA_DIR = Flag("data-dir", "", "Path to the output data directory", required=True)
WAL_DIR = Flag("wal-dir", "", "Path to the WAL directory (use --data-dir if none given)")
FROM_WAL_DIR = Flag("from-wal-dir", "", "Path to the WAL directory of the source (use --from if none given)")

MEMBER_FLAGS = (
    Flag("data-dir", "", "Path to the output data directory"),
    WAL_DIR,
    Flag(
        "initial-cluster",
        "default=http://localhost:2380",
        "Initial cluster configuration for restore bootstrap",
    ),
    Flag(
        "initial-cluster-token",
        "etcd-cluster",
        "Initial cluster token for the etcd cluster during restore bootstrap",
    ),
    Flag(
        "initial-advertise-peer-urls",
        "http://localhost:2380",
        "List of this member's peer URLs to advertise to the rest of the cluster",
    ),
    Flag("name", "default", "Human-readable name for this member"),
)
RESTORE_FLAGS = (
    *MEMBER_FLAGS,
    Flag(
        "skip-hash-check",
        False,
        "Ignore snapshot integrity hash value (required if copied from data directory)",
    ),
    Flag(
        "initial-memory-map-size",
        10 << 30,
        "Accepted for compatibility with etcdutl; has no effect",
        unsigned=True,
    ),
    Flag(
        "bump-revision",
        0,
        "How much to increase the latest revision after restore; 0 keeps it and the history. Required for "
        "several members (default for one: 100 to 200 million, and marked as compacted)",
        unsigned=True,
    ),
    Flag(
        "mark-compacted",
        False,
        "Mark the latest revision after restore as the point of scheduled compaction "
        "(required if --bump-revision > 0, disallowed otherwise)",
    ),
)
SALVAGE_FLAGS = (
    DATA_DIR,
    *(flag for flag in MEMBER_FLAGS if flag.name != DATA_DIR.name),
    Flag(
        "from-wal-dir", "", "Path to the WAL directory of the source (use its data directory if none given)"
    ),
    Flag("allow-missing-log", False, "Go on if the log is lost, without the writes that only it had"),
    Flag(
        "bump-revision",
        0,
        "How much to increase the last known revision (default: 100 to 200 million)",
        unsigned=True,
    ),
    Flag("root-password-file", "", "File with a new password for the user root, if the old one is lost"),
)

SNAPSHOT = Command(
    "snapshot",
    "Manages etcd node snapshots",
    parents=(NAME,),
    commands=(
        define_command(
            f"{NAME} snapshot restore <filename> --data-dir {{output dir}} [options]",
            "Restores an etcd member snapshot to an etcd directory",
            restore,
            RESTORE_FLAGS,
        ),
        define_command(
            f"{NAME} snapshot status <filename>", "Gets backend snapshot status of a given file", status
        ),
    ),
)

IDENTITY = Flag("identity", (), "File with private age keys, for an encrypted archive (repeatable)")
TIMELINE = Flag("timeline", "", "Id of the timeline, or 'latest' (required if the archive has several)")
MOMENT_FLAGS = (
    IDENTITY,
    TIMELINE,
    Flag("revision", 0, "Stop right after the write that created this revision (default: the latest state)"),
    Flag("time", "", "Stop at this time (2026-01-31T14:05:00Z) or age (10m)"),
    Flag("index", 0, "Stop after this Raft entry; leases and users can change between two revisions"),
)
RETRY_TIMEOUT = Flag(
    "retry-timeout", Seconds(120), "How long to retry each request while the store is unavailable"
)
RECOVER_FLAGS = (
    Flag("data-dir", "", "Path to the member's data directory"),
    WAL_DIR,
    Flag(
        "in-place",
        False,
        "Replace the data in --data-dir, keep it as member.before-TIME, and fence old members that return",
    ),
    Flag(
        "skip-peer-check",
        False,
        "With --in-place, ignore what listens at the old peer URLs; no member of either side is then fenced",
    ),
    Flag(
        "set-aside", False, "Keep the data in --data-dir as member.before-TIME, so that the member can join"
    ),
    Flag("new-disk", False, "Accept a member's directory that does not exist, or has only other files"),
    Flag(
        "go-back",
        "",
        "With --in-place, put back the data of this cluster id, copy or `previous`, without its fence",
    ),
    Flag(
        "other-member",
        (),
        "Description of another member, or its directory to set aside or go back too (repeatable)",
    ),
    Flag("require-auth", False, "Build nothing if the cluster would have no authentication"),
    Flag("without-login", False, "With --in-place, accept that the cluster loses its authentication"),
    Flag("resume-command", "", "For scripts: the command that members name after an interruption"),
    Flag(
        "script", "", "For scripts: the command to print with --choose, --timeline, --go-back and --recover"
    ),
    Flag(
        "dry-run",
        False,
        "Show what each source has and which would be chosen; without sources, describe --data-dir",
    ),
    Flag(
        "choose", "", "Build from this one of the sources, even if it is damaged or others have more writes"
    ),
    Flag("name", "", "Name of the new member (default: that of the replaced or the first directory)"),
    Flag("initial-advertise-peer-urls", "", "Peer URLs of the new member (default: those that it had)"),
    Flag("initial-cluster", "", "The new member as NAME=PEER-URL, in place of the two flags for them"),
    Flag("initial-cluster-token", "etcd-cluster", "Start of the new cluster token; the rest is random"),
    Flag("from-wal-dir", (), "WAL directory of a source, as SOURCE=WAL-DIR (repeatable)"),
    Flag(
        "bump-revision",
        0,
        "How much to add to the highest revision of all sources (default: 100 to 200 million)",
        unsigned=True,
    ),
    Flag("min-revision", 0, "Begin at this revision if the bump gives a lower one", unsigned=True),
    *(flag for flag in SALVAGE_FLAGS if flag.name in ("allow-missing-log", "root-password-file")),
    *(flag for flag in RESTORE_FLAGS if flag.name == "skip-hash-check"),
    Flag(
        "timeline", "", "Id of the timeline (default: that of the directories or the moment, or the latest)"
    ),
    *(flag for flag in MOMENT_FLAGS if flag is not TIMELINE),
    RETRY_TIMEOUT,
)
_STOPPED_MEMBER = ("data-dir", "wal-dir", "allow-missing-log", "new-disk")
_ONLY_IN_PLACE = (
    "in-place",
    "other-member",
    "skip-peer-check",
    "without-login",
    "new-disk",
    "resume-command",
)
RECOVER_FORMS = (
    Form(
        f"Build a member in a new directory:\n  {NAME} recover <source>... --data-dir {{output dir}}",
        [flag.name for flag in RECOVER_FLAGS if flag.name not in (*_ONLY_IN_PLACE, "set-aside", "go-back")],
    ),
    Form(
        "Replace a member's data (the flags above apply too); without sources, finish an earlier run:\n"
        f"  {NAME} recover <source>... --data-dir {{member's dir}} --in-place",
        _ONLY_IN_PLACE,
    ),
    Form(
        f"Prepare another member to join:\n  {NAME} recover --data-dir {{member's dir}} --set-aside",
        (*_STOPPED_MEMBER, "set-aside", "resume-command"),
    ),
    Form(
        f"Undo a recovery:\n  {NAME} recover --data-dir {{member's dir}} --in-place --go-back {{cluster id}}",
        (
            *_STOPPED_MEMBER,
            "in-place",
            "go-back",
            "other-member",
            "skip-peer-check",
            "resume-command",
            "script",
        ),
    ),
    Form(
        f"Describe a member's data:\n  {NAME} recover --data-dir {{member's dir}} --dry-run -w json",
        (*_STOPPED_MEMBER, "dry-run"),
    ),
)
RECOVER_CLUSTER_FLAGS = (
    Flag("recover", False, "Take the best of the members, the archive and the snapshot"),
    Flag("snapshot", "", "Take this snapshot; with --recover, it is one more source"),
    Flag("without", (), "Leave out a member or `archive` (repeatable)"),
    *(
        flag
        for flag in RECOVER_FLAGS
        if flag.name not in ("in-place", "set-aside", "other-member", "require-auth")
    ),
)


def _backup_command(
    name: str, short: str, arguments: str, flags: tuple[Flag, ...], retry_s: float = 120.0
) -> Command:
    def run(words: Sequence[str], options: Options) -> None:
        run_command(name, words, options)

    retry = replace(RETRY_TIMEOUT, default=Seconds(retry_s))
    return define_command(f"{NAME} backup {name} {arguments}", short, run, (*flags, retry))


BACKUP = Command(
    "backup",
    "Reads the archive that members write with --backup-url",
    parents=(NAME,),
    is_addition=True,
    commands=(
        _backup_command(
            "export", "Exports a point-in-time state as a regular snapshot", "<url> <filename>", MOMENT_FLAGS
        ),
        _backup_command(
            "list", "Lists the revisions and times that can be restored", "<url>", (), retry_s=10.0
        ),
        _backup_command(
            "restore",
            "Restores a point-in-time state into the data directory of a new cluster's member",
            "<url> --data-dir {output dir}",
            (
                *MOMENT_FLAGS,
                *MEMBER_FLAGS,
                Flag(
                    "bump-revision",
                    0,
                    "How much to increase the restored revision (default: above all timelines)",
                    unsigned=True,
                ),
            ),
        ),
        _backup_command(
            "verify",
            "Checks every file, replays the log and compares the result with the next base snapshot",
            "<url>",
            (IDENTITY, Flag("timeline", "", "Id of the timeline (default: all)")),
        ),
    ),
)

ROOT = Command(
    NAME,
    "An administrative command line tool for the files of stopped members",
    flags=(TIMEOUT, WRITE_OUT),
    commands=(
        SNAPSHOT,
        BACKUP,
        Command(
            "completion",
            "Generate completion script",
            usage=f"{NAME} completion [{'|'.join(SHELLS)}]",
            run=completion,
            parents=(NAME,),
        ),
        define_command(
            f"{NAME} defrag",
            "Defragments the storage of the etcd",
            defrag,
            (
                Flag(
                    "data-dir",
                    "",
                    "Required. Defragments a data directory not in use by etcd.",
                    required=True,
                ),
            ),
        ),
        define_command(
            f"{NAME} export --from {{etcdpy data dir}} --data-dir {{output dir}}",
            "Converts the data directory of a stopped etcdpy member to etcd's format",
            export_member,
            (
                Flag("from", "", "Path to the data directory of the stopped etcdpy member", required=True),
                FROM_WAL_DIR,
                DATA_DIR,
                WAL_DIR,
                Flag("target-version", API_VERSION, "Version of etcd that will use the output directory"),
            ),
        ),
        define_command(
            f"{NAME} hashkv <filename>",
            "Prints the KV history hash of a given file",
            hashkv_with_usage,
            (Flag("rev", 0, "maximum revision to hash (default: latest revision)"),),
        ),
        define_command(
            f"{NAME} import --from {{etcd data dir}} --data-dir {{output dir}}",
            "Converts the data directory of a stopped etcd member to etcdpy's format",
            import_member,
            (
                Flag("from", "", "Path to the data directory of the stopped etcd member", required=True),
                FROM_WAL_DIR,
                DATA_DIR,
                WAL_DIR,
            ),
        ),
        define_command(
            f"{NAME} link <directory>",
            "Creates symlinks named etcd, etcdctl and etcdutl to etcdpy's programs",
            link,
        ),
        define_command(
            f"{NAME} migrate",
            "Migrates schema of etcd data dir files to make them compatible with different etcd version",
            migrate,
            (
                Flag("data-dir", "", "Path to the etcd data dir", required=True),
                Flag(
                    "target-version",
                    "",
                    "Target etcd version to migrate contents of data dir. Minimal value 3.5. "
                    'Format "X.Y" for example 3.6.',
                    required=True,
                ),
                Flag(
                    "force",
                    False,
                    "Ignore migration failure and forcefully override storage version. Not recommended.",
                ),
            ),
        ),
        define_command(
            f"{NAME} recover <source>... --data-dir {{output dir}}",
            "Builds a new single-member cluster from the best of several data directories and backups",
            run_recover,
            RECOVER_FLAGS,
            forms=RECOVER_FORMS,
            long="Builds a new single-member cluster from the source that has the writes of all others.\n"
            "A source is a stopped member's data directory, a snapshot, or the URL of an archive.\n"
            "If no source is provably the best, it builds nothing, and prints the command for each choice.",
            example="  # All steps: docs/operate/disaster-recovery.md\n"
            f"  {NAME} recover m1.etcd m2.etcd s3://backups/etcd --data-dir=m1.etcd --in-place",
        ),
        define_command(
            f"{NAME} recover-cluster <member>... --data-dir {{member's dir}}",
            "For scripts: finds the sources among all members and their backup, and recovers in place",
            run_recover_cluster,
            RECOVER_CLUSTER_FLAGS,
            long="Runs `recover --in-place` for the scripts of Compose and Kubernetes.\n"
            "The arguments are the data directories or the descriptions of all members, also empty ones.\n"
            "By default, it takes the archive at ETCD_BACKUP_URL.\n"
            "--choose takes a member, `archive` or `snapshot`.",
        ),
        define_command(
            f"{NAME} salvage <data dir> --data-dir {{output dir}}",
            "Builds a new single-member cluster from what is intact in a damaged data directory",
            run_salvage,
            SALVAGE_FLAGS,
        ),
        define_command(
            f"{NAME} verify <data dir>",
            "Searches the log and the database of a stopped etcdpy member for damage",
            verify,
            (Flag("wal-dir", "", "Path to the WAL directory (use the data directory if none given)"),),
        ),
        define_command(f"{NAME} version", f"Prints the version of {NAME}", version),
    ),
)

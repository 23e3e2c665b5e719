"""The commands `defrag`, `hashkv`, `migrate`, `import` and `export`."""

from collections.abc import Sequence
from pathlib import Path

from etcdpy.commands.commandline.go_text import parse_int
from etcdpy.commands.utl.output import ResultValue, check_format, print_result
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, value_errors
from etcdpy.operations.offline import conversion
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.defrag import defragment
from etcdpy.operations.offline.hashkv import hash_file
from etcdpy.operations.offline.storage_version import NEWEST, OLDEST, migrate_storage
from etcdpy.state.cluster.version import BadVersion, Version
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.server.startup.bootstrap import Layout


def defrag(arguments: Sequence[str], options: Options) -> None:
    defragment(resolve_layout(options.text("data-dir"), ""), options.seconds("timeout"))


def hashkv(arguments: Sequence[str], options: Options) -> None:
    """Print the hash of a snapshot, or of a stopped etcd or etcdpy member's database."""
    check_format(options.text("write-out"))
    result = hash_file(Path(arguments[0]), options.number("rev"), options.seconds("timeout"))
    revision = result.revision
    compacted = result.compact_revision
    values = (
        ResultValue("hash", str(result.hash), "Hash", "hash", result.hash),
        ResultValue("hash revision", str(revision), "Hash revision", "hashRevision", revision),
        ResultValue("compact revision", str(compacted), "Compact revision", "compactRevision", compacted),
    )
    print_result(values, options.text("write-out"))


def migrate(arguments: Sequence[str], options: Options) -> None:
    text = options.text("target-version")
    if text.count(".") != 1:
        raise CommandError(f'wrong target version format, expected "X.Y", got "{text}"', EXIT_BAD_ARGUMENTS)
    with value_errors("failed to parse target version: {}"):
        major, minor = (parse_int(part, 10) for part in text.split("."))
    target = Version(major, minor)
    if target < OLDEST:
        raise CommandError(
            f'target version "{text}" not supported. Minimal "{OLDEST.short}"', EXIT_BAD_ARGUMENTS
        )
    layout = resolve_layout(options.text("data-dir"), "")
    migrate_storage(layout, target, options.seconds("timeout"), is_forced=options.is_set("force"))


def import_member(arguments: Sequence[str], options: Options) -> None:
    source, target = _read_layouts("import", arguments, options)
    conversion.import_member(source, target, options.seconds("timeout"))


def export_member(arguments: Sequence[str], options: Options) -> None:
    source, target = _read_layouts("export", arguments, options)
    try:
        version = Version.parse(options.text("target-version") + ".0")
    except BadVersion as error:
        raise CommandError(f"invalid target version; expected a version such as 3.5: {error}") from error
    if version > NEWEST:
        raise CommandError(f'target version "{version.short}" not supported')
    conversion.export_member(source, target, version, options.seconds("timeout"))


def _read_layouts(verb: str, arguments: Sequence[str], options: Options) -> tuple[Layout, Layout]:
    if arguments:
        raise CommandError(f"{verb} takes no arguments; use --from for the source directory")
    source = resolve_layout(options.text("from"), options.text("from-wal-dir"))
    return source, resolve_layout(options.text("data-dir"), options.text("wal-dir"))

"""The command `verify`, which prints the damage in a stopped member's files."""

import base64
import json
import sys
from collections.abc import Sequence
from pathlib import Path

from etcdpy.commands.utl.output import check_text_or_json
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.paths import is_directory
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.damage_check import DamageReport, check_database, check_log, is_bbolt
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.database import require_exists
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.storage.wal.errors import WAY_OUT
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.salvage.report import quoted
lazy from etcdpy.state.mvcc.errors import Finding


def verify(arguments: Sequence[str], options: Options) -> None:
    """Check a data directory and print the findings. Raises CommandError if there are any."""
    write_out = options.text("write-out")
    check_text_or_json("verify", write_out)
    if len(arguments) != 1 or not arguments[0]:
        raise CommandError("verify requires exactly one argument, the data directory")
    layout = resolve_layout(arguments[0], options.text("wal-dir"))
    require_exists(Path(arguments[0]))
    if not is_directory(layout.snap_dir):
        raise CommandError(f"{layout.data_dir} is not a data directory: it has no member/snap")
    if is_bbolt(layout.backend):
        raise CommandError(f"{layout.data_dir} is a data directory of etcd, whose database has no checksums")
    report = DamageReport()
    with lock_for_reading(layout, options.seconds("timeout")):
        check_database(layout.backend, report)
        check_log(layout, report)
    sys.stdout.write(_as_json(report) if write_out == "json" else _as_text(report))
    if report.findings:
        raise CommandError(f"{layout.data_dir} is damaged. {WAY_OUT}")


def _as_text(report: DamageReport) -> str:
    lines = [
        finding.reason if finding.key is None else f"key {quoted(finding.key)}: {finding.reason}"
        for finding in _distinct(report)
    ]
    if report.records is None:
        lines.append("The keys were not checked.")
    else:
        lines.append(f"Checked {report.records} records. Findings: {len(lines)}.")
        if not report.has_all_sums:
            lines.append("Some records may have no checksum, so a changed value may have gone unnoticed.")
    return "".join(f"{printable(line)}\n" for line in lines)


def _as_json(report: DamageReport) -> str:
    findings = [
        {"reason": reason} if key is None else {"reason": reason, "key": base64.b64encode(key).decode()}
        for reason, key, _ in _distinct(report)
    ]
    fields = {"findings": findings, "records": report.records, "hasAllChecksums": report.has_all_sums}
    return json.dumps(fields, separators=(",", ":")) + "\n"


def _distinct(report: DamageReport) -> list[Finding]:
    """Return the findings, except those that another one repeats with the key."""
    named = {finding.reason for finding in report.findings if finding.key is not None}
    return [finding for finding in report.findings if finding.key is not None or finding.reason not in named]

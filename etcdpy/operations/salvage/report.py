"""What a salvage has lost or could not verify, and its output as text or JSON."""

import base64
import json
from collections.abc import Iterator
from enum import StrEnum
from itertools import islice
from typing import IO, TYPE_CHECKING, Final, NamedTuple
lazy from sqlite3 import Connection

from etcdpy.foundation.escaping import printable

if TYPE_CHECKING:
    from pathlib import Path


# The question about a salvage names this many keys. Its report names all.
_SUMMARIZED_KEYS: Final = 10


class Fate(StrEnum):
    """What has happened to a listed key."""

    LOST = "lost"
    OLDER = "older"
    UNCERTAIN = "uncertain"
    LEASE = "lease"


class Loss(NamedTuple):
    """One line of the list of keys."""

    key: bytes
    fate: str
    reason: str


class SalvageReport:
    """The result of a salvage. The list of keys is in the scratch database, because it can be long.

    Attributes:
        unnamed: the first and last revision of each run of lost records whose keys are unknown. A last
            revision of 0 means that the end is unknown.
        missing_entries: the first and last index of each run of log entries that were needed but are lost.
        is_end_unknown: whether writes may have followed the last one that was found.
        lost_rows: the warnings that say that users, leases, v2 keys or a whole database may be lost.
        unverified: the number of unlisted values that neither a checksum nor the log confirms.
    """

    def __init__(self, scratch: Connection) -> None:
        self._scratch = scratch
        scratch.execute("CREATE TABLE losses (key, fate, reason, PRIMARY KEY (key, fate)) WITHOUT ROWID")
        self.warnings: list[str] = []
        self.lost_rows: list[str] = []
        self.unnamed: list[tuple[int, int]] = []
        self.missing_entries: list[tuple[int, int]] = []
        self.is_end_unknown = False
        self.unverified = 0

    def warn(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)

    def warn_of_loss(self, text: str) -> None:
        self.warn(text)
        self.lost_rows.append(text)

    def add(self, key: bytes, fate: Fate, reason: str) -> None:
        """List a key. The first reason for each fate is kept."""
        self._scratch.execute("INSERT OR IGNORE INTO losses VALUES (?, ?, ?)", (key, fate.value, reason))

    def add_unnamed(self, first: int, last: int) -> None:
        if self.unnamed and self.unnamed[-1][0] <= first <= self.unnamed[-1][1] + 1:
            first, previous_last = self.unnamed.pop()
            last = last and max(last, previous_last)
        self.unnamed.append((first, last))

    def clear(self) -> None:
        """Forget everything, because another source has replaced the damaged one."""
        self._scratch.execute("DELETE FROM losses")
        self.warnings = []
        self.lost_rows = []
        self.unnamed = []
        self.missing_entries = []
        self.unverified = 0

    def losses(self) -> Iterator[Loss]:
        return map(Loss._make, self._scratch.execute("SELECT * FROM losses ORDER BY key, fate"))

    def summarize_losses(self) -> list[str]:
        """Return a few texts that say what the salvage gives up, apart from the end of the log."""
        losses = self.losses()
        texts = [f"key {quoted(key)} ({fate}: {why})" for key, fate, why in islice(losses, _SUMMARIZED_KEYS)]
        if next(losses, None):
            texts.append(f"more keys, {self.listed_keys} in all, which the report of that command lists")
        if self.unnamed or self.missing_entries:
            texts.append("writes whose keys are unknown, because their records or log entries are lost")
        return texts + [f"other data ({text})" for text in self.lost_rows]

    def has_doubt_in(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the value or existence of a listed key in [start, end) is in doubt."""
        query = "SELECT key FROM losses WHERE key >= ? AND fate != ? ORDER BY key LIMIT 1"
        row = self._scratch.execute(query, (start, Fate.LEASE.value)).fetchone()
        return row is not None and (end is None or row[0] < end)

    @property
    def listed_keys(self) -> int:
        return int(self._scratch.execute("SELECT count(DISTINCT key) FROM losses").fetchone()[0])

    @property
    def is_complete(self) -> bool:
        """Whether no key is known to be missing from the list."""
        return not (self.unnamed or self.missing_entries or self.is_end_unknown)


class Result(NamedTuple):
    """The new member's directory, its number of keys and its first revision."""

    data_dir: Path
    keys: int
    revision: int


def quoted(name: bytes) -> str:
    return f'"{name.decode(errors="backslashreplace")}"'


def write_text(output: IO[str], report: SalvageReport, result: Result) -> None:
    for line in _lines(report, result):
        output.write(f"{printable(line)}\n")


def _lines(report: SalvageReport, result: Result) -> Iterator[str]:
    for key, fate, reason in report.losses():
        yield f"{fate}: key {quoted(key)}: {reason}"
    for first, last in report.unnamed:
        yield f"unnamed: records are lost at revision {_span(first, last)}, and their keys are unknown"
    for first, last in report.missing_entries:
        yield f"unnamed: the log has lost index {_span(first, last)}, and what was written there is unknown"
    for warning in report.warnings:
        yield f"Warning: {warning}"
    yield f"Salvaged {result.keys} keys to {result.data_dir}. Listed keys: {report.listed_keys}."
    if not report.is_complete:
        yield "The list is incomplete: other keys may be missing, have an older value, or have come back."
    elif report.unverified:
        yield "The list may be incomplete, because some values could not be verified."
    yield f"The new member begins at revision {result.revision}, without history."


def _span(first: int, last: int) -> str:
    if first == last:
        return str(first)
    return f"{first} to {last}" if last else f"{first} or later"


def write_json(output: IO[str], report: SalvageReport, result: Result) -> None:
    fields = {
        "dataDir": str(result.data_dir),
        "totalKeys": result.keys,
        "revision": result.revision,
        "isListComplete": report.is_complete and not report.unverified,
        "unnamedRevisions": [{"first": first, "last": last or None} for first, last in report.unnamed],
        "missingEntries": [{"first": first, "last": last} for first, last in report.missing_entries],
        "warnings": report.warnings,
    }
    output.write(_compact(fields).removesuffix("}") + ',"keys":[')
    for number, (key, fate, reason) in enumerate(report.losses()):
        loss = {"key": base64.b64encode(key).decode(), "fate": fate, "reason": reason}
        output.write(("," if number else "") + _compact(loss))
    output.write("]}\n")


def _compact(fields: object) -> str:
    return json.dumps(fields, separators=(",", ":"))

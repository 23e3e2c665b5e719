"""Records a member's backup settings, and detects when it is restarted without a backup flag it had before.

This module is outside the `backup` package because a member without `--backup-url` does not load that
package. The settings are stored in the `identity` bucket, which is excluded from snapshots and hashes.
"""

from collections.abc import Container, Iterator
from struct import Struct
from typing import Final, NamedTuple

from etcdpy.foundation.metrics import Family, labels
from etcdpy.server.report.metric_names import family
from etcdpy.storage.backend import Backend, Bucket
lazy from etcdpy.config.settings import Config

PLACE_KEY: Final = b"backup_place"  # see `backup.archiver.notes`
ORIGIN_KEY: Final = b"backup_origin"
SETTINGS_KEY: Final = b"backup_settings"
_ORIGIN: Final = Struct(">16sQ")
_SETTINGS: Final = Struct(">?d")
# The warning to log for each backup flag that is no longer set.
WARNINGS: Final = {
    "backup-url": "no backup is made, although this member's data or settings had one; "
    "set --backup-url, or --backup-url=none to confirm",
    "backup-recipient": "--backup-recipient is no longer set or is empty, which pauses the backup; "
    "set the flag, or --backup-recipient=none to store plain text",
    "backup-retention": "--backup-retention is no longer set or is empty, so its earlier value stays in use, "
    "or else the default; set the flag",
}


class Origin(NamedTuple):
    """The timeline and entry index from which a data directory was restored."""

    timeline_id: str
    index: int  # type: ignore[assignment]  # hides the method of tuples

    @classmethod
    def read(cls, backend: Backend) -> Origin | None:
        stored = backend.get(Bucket.IDENTITY, ORIGIN_KEY) or b""
        if len(stored) != _ORIGIN.size:
            return None
        name, index = _ORIGIN.unpack(stored)
        return cls(name.decode(errors="replace"), index)

    def encode(self) -> bytes:
        return _ORIGIN.pack(self.timeline_id.encode(), self.index)


class Settings(NamedTuple):
    """The backup settings that a member remembers until a flag overrides them. Retention 0 means unknown."""

    is_encrypted: bool = False
    retention_s: float = 0.0

    @classmethod
    def read(cls, backend: Backend) -> Settings:
        stored = backend.get(Bucket.IDENTITY, SETTINGS_KEY) or b""
        return cls(*_SETTINGS.unpack(stored)) if len(stored) == _SETTINGS.size else cls()

    def encode(self) -> bytes:
        return _SETTINGS.pack(*self)

    def updated(self, config: Config) -> Settings:
        """Return the settings to remember after starting with `config`."""
        is_encrypted = bool(config.backup_recipient) or (
            self.is_encrypted and "backup-recipient" not in config.declined
        )
        is_default = not config.is_set("backup-retention")
        return Settings(is_encrypted, max(config.backup_retention_s, self.retention_s if is_default else 0))


def lost_protections(config: Config, backend: Backend | None) -> Iterator[str]:
    """Yield the backup flags that are no longer set or are among its `unmet` settings.

    Missing flags are detected by comparing `config` with the settings stored in `backend`.
    """
    if not config.backup_url:
        had_backup = backend is not None and any(
            backend.get(Bucket.IDENTITY, key) for key in (PLACE_KEY, ORIGIN_KEY)
        )
        names = ("backup-url", "backup-recipient", "backup-retention")
        is_meant = config.requests("backup-url") or any(map(config.is_set, names))
        if (had_backup or is_meant) and "backup-url" not in config.declined:
            yield "backup-url"
        return
    settings = (Settings() if backend is None else Settings.read(backend)).updated(config)
    if not config.backup_recipient and (settings.is_encrypted or config.requests("backup-recipient")):
        yield "backup-recipient"
    if settings.retention_s > config.backup_retention_s or config.requests("backup-retention"):
        yield "backup-retention"


def protection_family(flags: Container[str]) -> Family:
    """Return the metric that reports which backup flags are no longer set."""
    lost = family("etcdpy_backup_protection_lost")
    for flag in WARNINGS:
        lost.add(int(flag in flags), labels(flag=flag))
    return lost

"""Pauses the backup of a member that would write plain text only because `--backup-recipient` was left out.

The flag is easily lost: in a recovery, on a rebuilt host, or on one member of several. So members that have a
recipient mark the archive before they upload, and the others upload nothing once they know of encryption.
`--backup-recipient=none` overrides that.
"""

from etcdpy.operations.backup.archiver.survey import Survey, TimelineListing, has_encrypted_base
from etcdpy.operations.backup.errors import BackupError
lazy from etcdpy.operations.backup.archiver.environment import Environment

PAUSED = (
    "the backup is paused, because it should be encrypted; set --backup-recipient, or "
    "--backup-recipient=none to store plain text"
)


class PlainTextGuard:
    """Collects the evidence of encryption for one member. Its coroutines raise BackupError.

    Args:
        was_encrypted: the member, or the one whose data it has recovered, had a recipient.

    Attributes:
        is_paused: the member must not create timelines, segments or bases. This lasts until it restarts.
    """

    def __init__(self, environment: Environment, *, was_encrypted: bool) -> None:
        self._environment = environment
        config = environment.member.config
        self._is_omitted = not environment.archive.recipients and "backup-recipient" not in config.declined
        self.is_paused = self._is_omitted and (was_encrypted or bool(config.requests("backup-recipient")))

    def check(self) -> None:
        """Raise BackupError if the backup is paused."""
        if self.is_paused:
            raise BackupError(PAUSED)

    async def inspect_archive(self, listing: TimelineListing) -> None:
        """Mark the archive if this member encrypts. Otherwise search all of it for encryption."""
        environment = self._environment
        if environment.archive.recipients:
            await environment.in_thread(environment.archive.mark_encrypted)
        await self.read_mark()
        if self._is_omitted and not self.is_paused:  # releases before 0.10.0 left no mark
            is_encrypted = await environment.in_thread(has_encrypted_base, environment.archive, listing.all)
            self.is_paused |= is_encrypted

    async def read_mark(self) -> None:
        """Pause if another member has marked the archive as encrypted."""
        environment = self._environment
        if self._is_omitted and not self.is_paused:
            is_marked = await environment.in_thread(environment.archive.is_marked_encrypted)
            self.is_paused |= is_marked

    def inspect_timeline(self, survey: Survey) -> None:
        self.is_paused |= self._is_omitted and survey.is_encrypted

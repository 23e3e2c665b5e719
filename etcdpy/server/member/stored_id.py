"""An ID that is stored in a small file beside the WAL, and that snapshots pass on.

The file has three hexadecimal fields: the ID, the index of the snapshot that it depends on (or 0), and a
CRC-32. Any failure leaves the member without an ID, never with a wrong one.
"""

import zlib
lazy from pathlib import Path

from etcdpy.storage import wal
lazy from etcdpy.config.logs.logger import Logger


class StoredId:
    """The history ID or the origin of a member.

    Args:
        name: what the log calls the ID.
        snapshot_index: index of the Raft snapshot from which the member starts.

    Attributes:
        value: the ID, or 0 while it is unknown.
    """

    def __init__(self, files: wal.Files, path: Path, name: str, log: Logger, snapshot_index: int) -> None:
        self._files = files
        self._path = path
        self._name = name
        self._log = log
        self._offered: dict[int, int] = {}  # IDs by the index of a pending snapshot
        self._is_unsaved = False
        self.value = 0
        stored, required_index = self._read()
        if not required_index:
            self.value = stored
        elif required_index == snapshot_index:
            self.learn(stored)

    def learn(self, value: int) -> None:
        """Set the ID and store it."""
        if value != self.value:
            self.value = value
            self._is_unsaved = not self._write(value)
            self._log.info(f"learned the {self._name}", **{self._name.replace(" ", "-"): f"{value:x}"})

    def discard(self) -> None:
        """Remove an ID that was left behind by other data."""
        if self.value:
            self._log.warn(f"discarded the {self._name}, which does not match the log", path=str(self._path))
            self.value = 0
            wal.remove_file(self._files, self._path)

    def offer(self, snapshot_index: int, value: int) -> None:
        """Record the ID of a snapshot's sender. It takes effect once the snapshot is installed."""
        if value:
            self._offered[snapshot_index] = value
            if not self.value:
                self._write(value, snapshot_index)  # in case a restart completes the install

    def snapshot_installed(self, index: int) -> None:
        """Adopt the ID that came with a snapshot. If the snapshot had none, keep the current ID."""
        self.learn(self._offered.get(index, self.value))
        self._offered = {later: value for later, value in self._offered.items() if later > index}

    def retry_write(self) -> None:
        """Store the ID if the last attempt has failed."""
        if self._is_unsaved:
            self._is_unsaved = not self._write(self.value)

    def _read(self) -> tuple[int, int]:
        try:
            return decode_id(self._files.read(self._path))
        except FileNotFoundError:
            return 0, 0
        except ValueError as error:
            self._log.warn(f"ignored an unreadable {self._name}", path=str(self._path), error=error)
            return 0, 0

    def _write(self, value: int, required_index: int = 0) -> bool:
        """Store an ID and return whether that succeeded. A full disk must not stop entries being applied."""
        try:
            wal.replace_file(self._files, self._path, encode_id(value, required_index))
        except OSError as error:
            self._log.warn(f"failed to store the {self._name}", path=str(self._path), error=error)
            return False
        return True


def encode_id(value: int, required_index: int = 0) -> bytes:
    """Return the content of an ID's file."""
    fields = b"%x %x" % (value, required_index)
    return b"%b %08x\n" % (fields, zlib.crc32(fields))


def decode_id(content: bytes) -> tuple[int, int]:
    """Return the ID and the required snapshot index in an ID's file. Raises ValueError."""
    value, index, _ = (int(field, 16) for field in content.split())
    if content != encode_id(value, index):
        raise ValueError("wrong checksum")
    return value, index

"""Log outputs (`--log-outputs`): standard streams, files, and a file with rotation.

`default` and `systemd/journal` write to standard error, which journald collects from a systemd unit. The
journal's socket protocol is not supported. Any other name is a file path.

Rotation (`--log-rotation-config-json`): before a line would make the file larger than `maxsize` megabytes,
the file is renamed with a timestamp. Old files are removed by count and age. With `compress`, they are
compressed in a background thread.
"""

import json
import os
import select
import threading
from collections.abc import Sized
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Protocol
lazy import gzip
lazy import shutil
lazy from collections import deque

from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.foundation.private_files import open_private
from etcdpy.foundation.systems.files import posix_files

DEFAULT = "default"
STDERR = "stderr"
STDOUT = "stdout"
JOURNAL = "systemd/journal"
MEGABYTE = 1024 * 1024
DAY_S = 24 * 3600
# The limit if `maxsize` is 0, as in etcd.
ROTATED_MEGABYTES_DEFAULT = 100
BACKUP_TIME = "%Y-%m-%dT%H-%M-%S"


class BadLogSetting(ValueError):
    """An invalid log level, format, output or rotation setting."""


class Sink(Protocol):
    """Receives complete log lines. Its methods must not raise, because logging must not stop a member."""

    def write(self, line: bytes) -> object: ...

    def close(self) -> None: ...


class Output(Sink, Protocol):
    """A sink that writes synchronously and may therefore block."""

    def write(self, line: bytes) -> bool:
        """Write a line and return whether that succeeded."""


@dataclass(frozen=True, slots=True)
class Rotation:
    """The rotation settings. A maximum age or backup count of 0 means unlimited."""

    size_megabytes: int = ROTATED_MEGABYTES_DEFAULT
    age_days_max: int = 0
    backups_max: int = 0
    local_time: bool = False
    compress: bool = False

    @classmethod
    def parse(cls, text: str) -> Rotation:
        try:
            settings = json.loads(text)
        except json.JSONDecodeError as error:
            reason = "unexpected end of JSON input" if error.pos >= len(text.strip()) else str(error)
            raise BadLogSetting(f"improperly formatted log rotation config: {reason}") from error
        if not isinstance(settings, dict):
            raise BadLogSetting("improperly formatted log rotation config: not a JSON object")
        lower = {str(key).lower(): value for key, value in settings.items()}

        def number(key: str) -> int:
            value = lower.get(key, 0)
            if not isinstance(value, int) or isinstance(value, bool):
                raise BadLogSetting(f"invalid log rotation config: {key} must be a number")
            return value

        def switch(key: str) -> bool:
            value = lower.get(key, False)
            if not isinstance(value, bool):
                raise BadLogSetting(f"invalid log rotation config: {key} must be true or false")
            return value

        return cls(
            size_megabytes=number("maxsize") or ROTATED_MEGABYTES_DEFAULT,
            age_days_max=number("maxage"),
            backups_max=number("maxbackups"),
            local_time=switch("localtime"),
            compress=switch("compress"),
        )


def is_file(output: str) -> bool:
    return output not in (DEFAULT, STDERR, STDOUT, JOURNAL)


def open_sink(output: str, rotation: Rotation | None = None) -> Output:
    if output == STDOUT:
        return StreamSink(1)
    if not is_file(output):
        return StreamSink(2)
    path = Path(output)
    try:
        return FileSink(path) if rotation is None else RotatedFile(path, rotation)
    except OSError as error:
        raise BadLogSetting(f"open {output}: {(error.strerror or str(error)).lower()}") from error


class StreamSink:
    """Standard output or standard error."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def write(self, line: bytes) -> bool:
        return write_all(self.descriptor, line)

    def close(self) -> None:
        """Do nothing: the standard streams stay open."""


class FileSink:
    """A file without rotation."""

    def __init__(self, path: Path) -> None:
        self._descriptor: int | None = open_to_append(path)

    def write(self, line: bytes) -> bool:
        return self._descriptor is not None and write_all(self._descriptor, line)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)


class RotatedFile(FileSink):
    """A file with rotation. Thread-safe."""

    def __init__(self, path: Path, rotation: Rotation) -> None:
        super().__init__(path)
        self._path = path
        self._rotation = rotation
        self._lock = threading.Lock()
        self._bytes = path.stat().st_size
        self._bytes_max = rotation.size_megabytes * MEGABYTE

    def write(self, line: bytes) -> bool:
        with self._lock:
            if self._bytes and self._bytes + len(line) > self._bytes_max:
                try:
                    self._rotate()
                except OSError, RuntimeError:  # RuntimeError: the `compress` thread cannot start
                    # Keep writing to the oversized file, and retry after another `maxsize` megabytes.
                    self._bytes = 0
            self._bytes += len(line)
            return self._append(line)

    def _append(self, line: bytes) -> bool:
        return super().write(line)

    def close(self) -> None:
        with self._lock:
            super().close()

    def backups(self) -> list[Path]:
        """Return the rotated files, newest first."""
        pattern = f"{self._path.stem}-*{self._path.suffix}"
        found = [
            *list_directory(self._path.parent, pattern),
            *list_directory(self._path.parent, pattern + ".gz"),
        ]
        return sorted((path for path in found if self._time_of(path) is not None), reverse=True)

    def _rotate(self) -> None:
        backup = self._backup_path()
        os.replace(self._path, backup)
        descriptor = open_to_append(self._path)
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._descriptor = descriptor
        self._bytes = 0
        self._remove_old()
        if self._rotation.compress:
            threading.Thread(target=compress, args=(backup,), name="log-compress", daemon=True).start()

    def _backup_path(self) -> Path:
        now = datetime.now(UTC)
        if self._rotation.local_time:
            now = now.astimezone()
        while True:
            time_text = f"{now.strftime(BACKUP_TIME)}.{now.microsecond // 1000:03d}"
            path = self._path.with_name(f"{self._path.stem}-{time_text}{self._path.suffix}")
            if not is_present(path) and not is_present(path.with_name(path.name + ".gz")):
                return path
            now += timedelta(milliseconds=1)

    def _time_of(self, path: Path) -> datetime | None:
        name = path.name.removesuffix(".gz").removesuffix(self._path.suffix)
        text = name.removeprefix(f"{self._path.stem}-").rpartition(".")[0]
        try:
            return datetime.strptime(text, BACKUP_TIME).replace(tzinfo=UTC)
        except ValueError:
            return None

    def _remove_old(self) -> None:
        backups = self.backups()
        backups_max = self._rotation.backups_max or len(backups)
        now = datetime.now(UTC)
        age_s_max = self._rotation.age_days_max * DAY_S
        for index, path in enumerate(backups):
            rotated_at = self._time_of(path)
            is_expired = rotated_at is not None and 0 < age_s_max < (now - rotated_at).total_seconds()
            if index >= backups_max or is_expired:
                path.unlink(missing_ok=True)


def open_to_append(path: Path) -> int:
    path.parent.mkdir(parents=True, exist_ok=True)
    return posix_files.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)


def write_all(descriptor: int, data: bytes) -> bool:
    """Write all data. Return False after an error."""
    return not write_until_error(descriptor, data)


def write_until_error(descriptor: int, data: bytes) -> bytes:
    """Write data, and return the part that an error has left unwritten."""
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:  # another process has made a shared pipe non-blocking
            select.select((), (descriptor,), ())
        except OSError:
            break
    return data


def compress(path: Path) -> None:
    compressed = path.with_name(path.name + ".gz")
    try:
        with (
            path.open("rb") as source,
            open(compressed, "wb", opener=open_private) as file,
            gzip.open(file, "wb") as target,
        ):
            shutil.copyfileobj(source, target)
        path.unlink()
    except OSError:
        compressed.unlink(missing_ok=True)


def take_batch[Line: Sized](queue: deque[Line], size_max: int) -> tuple[list[Line], int]:
    """Remove the oldest lines that fit into one write, but at least one. Also return their total length."""
    lines = [queue.popleft()]
    size = len(lines[0])
    while queue and size + len(queue[0]) <= size_max:
        lines.append(queue.popleft())
        size += len(lines[-1])
    return lines, size

"""A progress line on standard error for long operations. It is shown only on a terminal.

Under `docker exec -t` or `ssh -t`, a script receives both streams through that terminal. So short work and
machine-readable output get no line.
"""

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from threading import Event, Thread
from typing import ClassVar, Final, Self
lazy from pathlib import Path

from etcdpy.proto.sizes import human_bytes

DELAY_S: Final = 1.0
INTERVAL_S: Final = 0.2
BAR_COLUMNS: Final = 20
DEFAULT_COLUMNS: Final = 80


class Progress:
    """Shows the progress of one step during a `with` block, and erases the line afterwards.

    A background thread redraws the line, so the elapsed time keeps updating while the work blocks on I/O.

    Args:
        total: the amount of work, or 0 if unknown. It may be set later.
        in_bytes: whether the amounts are byte counts, which are then displayed too.
        measure: returns the amount completed so far, for work that does not call `advance`.
    """

    is_wanted: ClassVar[bool] = True

    def __init__(
        self, label: str, total: int = 0, *, in_bytes: bool = True, measure: Callable[[], int] | None = None
    ) -> None:
        self.total = total
        self._label = label
        self._in_bytes = in_bytes
        self._measure = measure
        self._done = 0
        self._started = time.monotonic()
        self._width = 0
        self._ended = Event()
        self._drawer: Thread | None = None

    def __enter__(self) -> Self:
        if self.is_wanted and sys.stderr and sys.stderr.isatty():
            self._draw()
            self._drawer = Thread(target=self._keep_drawing, name="progress", daemon=True)
            self._drawer.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        if self._drawer is not None:
            self._ended.set()
            self._drawer.join()
            self._draw()
        if self._width:
            _write(f"\r{' ' * self._width}\r")

    def advance(self, amount: int) -> None:
        self._done += amount

    def advance_to(self, amount: int) -> None:
        self._done = amount

    def _keep_drawing(self) -> None:
        while not self._ended.wait(INTERVAL_S):
            self._draw()

    def _draw(self) -> None:
        if time.monotonic() - self._started < DELAY_S:
            return
        if self._measure is not None:
            self._done = max(self._done, self._measure())
        # Truncate to the terminal width, because a wrapped line cannot be overwritten.
        line = self._text().ljust(self._width)[: _columns() - 1]
        self._width = len(line)
        _write(f"\r{line}")

    def _text(self) -> str:
        parts = [self._label]
        done = self._done
        total = self.total
        if total:
            done = min(done, total)
            bar = "#" * (BAR_COLUMNS * done // total)
            parts += (f"{100 * done // total:3d}%", f"[{bar:{BAR_COLUMNS}}]")
        if self._in_bytes:
            parts.append(f"{human_bytes(done)} of {human_bytes(total)}" if total else human_bytes(done))
        minutes, seconds = divmod(int(time.monotonic() - self._started), 60)
        return " ".join([*parts, f"{minutes}:{seconds:02d}"])


def set_output_format(name: str) -> None:
    """Show progress only if the format of the command's output is meant for people."""
    Progress.is_wanted = name in ("simple", "table")


def file_progress(label: str, path: Path, expected_bytes: int = 0) -> Progress:
    """Return a `Progress` that tracks a growing file, as a percentage if `expected_bytes` is given."""

    def measure() -> int:
        try:
            return path.stat().st_size
        except OSError:  # not created yet, or already renamed
            return 0

    return Progress(label, expected_bytes, in_bytes=not expected_bytes, measure=measure)


def _columns() -> int:
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or DEFAULT_COLUMNS
    except OSError:
        return DEFAULT_COLUMNS


def _write(text: str) -> None:
    with suppress(OSError):  # the work continues if the terminal was closed
        sys.stderr.write(text)
        sys.stderr.flush()

"""Reads a watch in a thread, so that a slow consumer can handle many responses at once."""

from __future__ import annotations

import threading
from contextlib import closing
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.commands.ctl.streams import ResumingWatch
    from etcdpy.proto import rpc_pb2 as pb

# The thread stops reading while the backlog is larger than this.
BACKLOG_BYTES_MAX: Final = 8 << 20


class WatchBacklog:
    """The responses of a watch that the consumer has not taken yet. The consumer must call `close`."""

    def __init__(self, watch: ResumingWatch) -> None:
        self._watch = watch
        self._changed = threading.Condition()
        self._responses: list[pb.WatchResponse] = []
        self._size = 0
        self._has_ended = False
        self._error: Exception | None = None
        threading.Thread(target=self._read, name="watch-backlog", daemon=True).start()

    def take(self) -> list[pb.WatchResponse]:
        """Wait for responses and return all that have arrived.

        After the last response, raise the error that has ended the watch, or return an empty list.
        """
        with self._changed:
            self._changed.wait_for(lambda: self._responses or self._has_ended)
            if not self._responses and self._error is not None:
                raise self._error
            responses, self._responses = self._responses, []
            self._size = 0
            self._changed.notify_all()
            return responses

    def close(self) -> None:
        """Cancel the watch, which ends the thread."""
        self._watch.close()
        self._end()

    def _read(self) -> None:
        try:
            with closing(self._watch.responses()) as responses:
                for response in responses:
                    with self._changed:
                        self._responses.append(response)
                        self._size += response.ByteSize()
                        self._changed.notify_all()
                        self._changed.wait_for(lambda: self._size <= BACKLOG_BYTES_MAX or self._has_ended)
        except Exception as error:  # noqa: BLE001 - `take` raises it
            self._error = error
        finally:
            self._end()

    def _end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()

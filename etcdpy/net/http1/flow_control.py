"""Base class for protocols that wait while the transport's write buffer is full."""

from __future__ import annotations

import asyncio


class FlowControl(asyncio.Protocol):
    """A protocol base class that provides write backpressure through `drain`."""

    _drained: asyncio.Future[None] | None = None

    def pause_writing(self) -> None:
        """Called by the transport when its buffer is full."""
        self._drained = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        """Called by the transport when its write buffer has drained."""
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._drained = None

    async def drain(self) -> None:
        """Wait while the transport's buffer is full."""
        if self._drained is not None:
            await asyncio.shield(self._drained)

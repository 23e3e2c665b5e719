"""Collects a header block that spans HEADERS and CONTINUATION frames (RFC 9113 section 4.3)."""

from typing import TYPE_CHECKING

from etcdpy.net.http2.errors import ConnectionFault, ErrorCode

if TYPE_CHECKING:
    from etcdpy.net.http2.limits import Limits


class HeaderBlock:
    """An incomplete header block, with limits on its size, its frame count and its time to arrive."""

    def __init__(self, limits: Limits, stream_id: int, ended: int, first: bytes, now: float) -> None:
        self._limits = limits
        self.stream_id = stream_id
        self.ended = ended
        """The END_STREAM flag of the HEADERS frame."""
        self.fragments = [first]
        self.size = len(first)
        self.deadline = now + limits.header_block_seconds

    def add(self, fragment: bytes) -> None:
        """Append the payload of a CONTINUATION frame. Raises ConnectionFault."""
        self.fragments.append(fragment)
        self.size += len(fragment)
        if (
            self.size > self._limits.header_block_bytes_max
            or len(self.fragments) > self._limits.continuation_frames_max + 1
        ):
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "header block too long")

"""Single gRPC calls without a gRPC library.

They can contain bytes and metadata that libraries do not send, and a deadline that only the server observes.
"""

import asyncio

from tests.api.rpc.listening import GrpcPeer
from tests.support.client import Refusal

CODES = (
    *("OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS"),
    *("PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE"),
    *("UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"),
)
SECONDS_MAX = 60.0


def raw_call(endpoint: str, path: str, message: bytes = b"", *fields: tuple[str, str]) -> Refusal:
    """Return the status of the call, or `RESET` if the server has reset the stream without a status."""
    return raw_response(endpoint, path, message, *fields)[0]


def raw_response(
    endpoint: str, path: str, message: bytes = b"", *fields: tuple[str, str]
) -> tuple[Refusal, bytes]:
    """Return the status and the response body, in which each message follows its header of five bytes."""

    async def send_call() -> tuple[Refusal, bytes]:
        peer = await GrpcPeer.connect(f"http://{endpoint}")
        try:
            peer.send_preface()
            response = await peer.call(path, message, *fields)
        finally:
            peer.abort()
        if response.reset is not None and not response.trailers:
            return Refusal("RESET", ""), bytes(response.data)
        code, text = response.status
        return Refusal(CODES[code], text), bytes(response.data)

    return asyncio.run(asyncio.wait_for(send_call(), SECONDS_MAX))

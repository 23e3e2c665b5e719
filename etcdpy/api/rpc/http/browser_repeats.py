"""Rejects duplicates of console requests that the browser resends automatically.

When a reused connection closes without a response, browsers resend the request, even a POST, and a page
cannot prevent this. The console therefore gives each request a random ID, and a member accepts each ID only
once.
"""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.http.gateway import rpc_error_response
lazy from etcdpy.net.http1.messages import Response

HEADER: Final = "x-console-request"
# Number of request IDs kept. A page sends a few requests per second, and duplicates arrive immediately.
IDS_MAX: Final = 4096
ID_LENGTH_MAX: Final = 64
TEXT_REPEATED: Final = "The connection was lost before the response. A change may have been applied."


class BrowserRepeats:
    """Detects duplicate requests by remembering the most recent request IDs."""

    def __init__(self) -> None:
        self._ids: OrderedDict[str, None] = OrderedDict()

    def check(self, headers: Mapping[str, str]) -> Response | None:
        """Record the request's ID, if it has one. Return an error response if the ID was seen before."""
        request_id = headers.get(HEADER, "")[:ID_LENGTH_MAX]
        if request_id in self._ids:
            return rpc_error_response(RpcError(Code.UNAVAILABLE, TEXT_REPEATED))
        if request_id:
            self._ids[request_id] = None
            if len(self._ids) > IDS_MAX:
                self._ids.popitem(last=False)
        return None

"""Refuses the copies of the console's requests that a browser sends by itself.

When a connection that was used before ends without a response, browsers send the request again, also a POST.
A page cannot prevent that. So the console gives each request a random id, and a member accepts each id once.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from etcdpy.rpc.grpc.errors import Code, RpcError
from etcdpy.rpc.http.gateway import rpc_error_response

if TYPE_CHECKING:
    from collections.abc import Mapping

    from etcdpy.http1.messages import Response

HEADER: Final = "x-console-request"
# A page usually sends a few requests per second, and the copy follows as soon as the connection ends.
IDS_MAX: Final = 4096
ID_LENGTH_MAX: Final = 64
TEXT_REPEATED: Final = "The connection was lost before the response. A change may have been applied."


class BrowserRepeats:
    """The ids of the newest requests."""

    def __init__(self) -> None:
        self._ids: OrderedDict[str, None] = OrderedDict()

    def check(self, headers: Mapping[str, str]) -> Response | None:
        """Record the id of a request, if it has one. Return an error response if the id is known."""
        request_id = headers.get(HEADER, "")[:ID_LENGTH_MAX]
        if request_id in self._ids:
            return rpc_error_response(RpcError(Code.UNAVAILABLE, TEXT_REPEATED))
        if request_id:
            self._ids[request_id] = None
            if len(self._ids) > IDS_MAX:
                self._ids.popitem(last=False)
        return None

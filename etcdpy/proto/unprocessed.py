"""The trailer with which a member marks a failed RPC that it has not begun to process.

The status cannot say that: an applied write whose response needs a damaged record fails with the same one.
"""

from typing import Final

UNPROCESSED_TRAILER: Final = ("etcdpy-unprocessed", "true")

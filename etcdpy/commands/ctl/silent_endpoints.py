"""Finds a reachable endpoint among silent ones, such as those of a site without power.

etcdctl dials all endpoints at once. The Python client dials one after the other, and each silent one costs a
dial timeout. A command would run out of time, and the next one would begin with the same endpoints.
"""

from concurrent.futures import as_completed, wait

from etcdpy.client.settings import Endpoint
from etcdpy.foundation import threads
from etcdpy.net.dialing import NEXT_ADDRESS_S, dial_blocking


def find_reachable(texts: list[str], timeout_s: float) -> str | None:
    """If the first endpoint is silent, return the first of all that accepts a connection."""

    def dial(text: str) -> str:
        if not (endpoint := Endpoint.parse(text)).is_unix:
            dial_blocking(endpoint.host, endpoint.port, timeout_s).close()
        return text

    first = threads.start(dial, texts[0])
    if wait([first], NEXT_ADDRESS_S).done:
        return None
    dials = as_completed([first, *(threads.start(dial, text) for text in texts[1:])])
    return next((ended.result() for ended in dials if ended.exception() is None), None)

"""Waits of a thread that Ctrl-C can end.

On Windows, a signal does not interrupt the wait for a lock, on which conditions and events are built. Python
runs the handler only after that wait. So the main thread, the only one that runs handlers, waits in steps.
"""

import math
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

# The longest delay between Ctrl-C and its effect.
STEP_S: Final = 0.1

if sys.platform == "win32":

    def wait(wait_once: Callable[[float | None], bool], timeout: float | None) -> bool:
        """Return `wait_once(timeout)`, a function like `Event.wait` that returns False after its timeout."""
        is_main = threading.current_thread() is threading.main_thread()
        step_s = STEP_S if is_main else threading.TIMEOUT_MAX  # a wait of over 49 days is an error here
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while not wait_once(min(max(deadline - time.monotonic(), 0), step_s)):
            if time.monotonic() >= deadline:
                return False
        return True

else:

    def wait(wait_once: Callable[[float | None], bool], timeout: float | None) -> bool:
        """Return `wait_once(timeout)`, a function like `Event.wait` that returns False after its timeout."""
        return wait_once(timeout)

"""Runs each attack of `kinds/http1.py` once. `test_long.py` repeats them."""

from tests.attacks.kinds.http1 import *  # noqa: F403

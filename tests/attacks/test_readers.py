"""Runs each attack of `kinds/readers.py` once. `test_long.py` repeats them."""

from tests.attacks.kinds.readers import *  # noqa: F403

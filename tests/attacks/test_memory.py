"""Runs each attack of `kinds/memory.py` once. `test_long.py` repeats them."""

from tests.attacks.kinds.memory import *  # noqa: F403

"""Runs each attack of `kinds/floods.py` once. `test_long.py` repeats them."""

from tests.attacks.kinds.floods import *  # noqa: F403

"""Runs each attack of `kinds/transactions.py` once. `test_long.py` repeats them."""

from tests.attacks.kinds.transactions import *  # noqa: F403

"""Counts the instructions that a member needs for a call; see `__main__`."""

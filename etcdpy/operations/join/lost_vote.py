"""Remembers that a read replica replaces a voter, so that it becomes a voter again.

A promoted replica keeps its flags. If it loses its data, it removes its old entry, and joins as a learner.
From then on the cluster no longer shows that it was a voter, so a file does, until the promotion.
"""

from etcdpy.foundation.paths import is_present
from etcdpy.storage import wal
lazy from etcdpy.config.settings import Config

MARK_NAME = "replaces-voter"


def wants_vote(config: Config) -> bool:
    """Return whether a learner with `--join` requests its promotion."""
    return not config.learner_serves_clients or is_present(config.data_dir / MARK_NAME)


def remember_vote(config: Config) -> None:
    """Call this before the old voter is removed. Raises OSError."""
    if not wants_vote(config):
        wal.replace_file(wal.RealFiles(), config.data_dir / MARK_NAME, b"")


def forget_vote(config: Config) -> None:
    """Call this when the member is a voter. Raises OSError."""
    if is_present(config.data_dir / MARK_NAME):
        wal.remove_file(wal.RealFiles(), config.data_dir / MARK_NAME)

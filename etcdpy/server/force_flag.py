"""Notices that `--force-new-cluster` has stayed in a member's settings.

At each start the flag removes all other members, and with them the writes that this member has missed. A file
beside the log exists while every start since the flag's first use has had it. Such a member asks the other
voters before it forces again (`join.force_check`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy import wal

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.config.settings import Config
    from etcdpy.logs.logger import Logger

# In the directory of the log.
FORCED_NAME = "forced"
# In the data directory: a start script has set the flag for the next start only (`deploy/kubernetes`).
ONCE_NAME = "force-new-cluster.once"
WARNING_INTERVAL_S = 60.0


def is_repeated(config: Config, files: wal.Files, wal_dir: Path) -> bool:
    """Return whether the flag is set now, and was set at the previous start."""
    return (
        config.force_new_cluster
        and FORCED_NAME in files.list_directory(wal_dir)
        and ONCE_NAME not in files.list_directory(config.data_dir)
    )


class ForceFlag:
    """Records the flag at a start, and warns while it endangers other members.

    Attributes:
        is_left_set: whether the next start must be expected to have the flag too.
    """

    def __init__(self, config: Config, files: wal.Files, wal_dir: Path, log: Logger) -> None:
        self._log = log
        self._warn_at = 0.0
        is_once = wal.remove_file(files, config.data_dir / ONCE_NAME)
        self.is_left_set = config.force_new_cluster and not is_once
        path = wal_dir / FORCED_NAME
        if not self.is_left_set:
            wal.remove_file(files, path)
            return
        try:
            wal.replace_file(files, path, b"")
        except OSError as error:  # a recovery must not fail for this
            log.warn("failed to record the use of --force-new-cluster", path=str(path), error=error)

    def tick(self, now: float, member_count: int) -> None:
        """Warn regularly while the member has the flag and is not alone."""
        if self.is_left_set and member_count > 1 and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            self._log.warn(
                "--force-new-cluster is still set, and the cluster has other members",
                remedy="remove the flag and restart this member; a start with it can discard their writes",
            )

"""Detects a `--force-new-cluster` flag that was left in a member's settings.

At each startup, the flag removes all other members, so any writes that this member has missed are lost. A
marker file in the WAL directory records that the previous startup used the flag. If the marker exists, the
member checks with the other voters before it forces a new cluster again (`join.force_check`).

The first start with the flag is not checked, so that it works on a copy of a running member's directory.
"""

lazy from pathlib import Path

from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.storage import wal
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

# Marker file in the WAL directory: the previous startup used the flag.
FORCED_NAME = "forced"
# Marker file in the data directory: a script (`deploy/kubernetes`) set the flag for one startup only.
ONCE_NAME = "force-new-cluster.once"
WARNING_INTERVAL_S = 60.0

REUSED_REVISIONS = (
    "--force-new-cluster reuses the revisions of any writes that this member has missed, so watches can miss "
    "new writes without an error"
)
RESTART_CLIENTS = (
    "restart all clients, including Kubernetes' API servers and controllers. Or stop this member and run "
    "`etcdpyutl recover DATA-DIR --data-dir=DATA-DIR --in-place`, which makes them read all keys again. "
    f"{SEE_RECOVERY}"
)


def is_repeated(config: Config, files: wal.Files, wal_dir: Path) -> bool:
    """Return whether the flag is set now and was also set at the previous startup."""
    return (
        config.force_new_cluster
        and FORCED_NAME in files.list_directory(wal_dir)
        and ONCE_NAME not in files.list_directory(config.data_dir)
    )


class ForceFlag:
    """Records at startup whether the flag is set, and warns while the flag puts other members at risk.

    Attributes:
        is_left_set: whether the flag will probably still be set at the next startup.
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
        except OSError as error:  # a failed marker write must not block the recovery
            log.warn("failed to record the use of --force-new-cluster", path=str(path), error=error)

    def tick(self, now: float, member_count: int) -> None:
        """Warn periodically while the flag is set and the cluster has other members."""
        if self.is_left_set and member_count > 1 and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            self._log.warn(
                "--force-new-cluster is still set, and the cluster has other members",
                remedy="remove the flag and restart this member; a start with it can discard their writes",
            )

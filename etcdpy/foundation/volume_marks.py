"""The files that the image puts into a data volume, which a restore has to leave in place."""

from typing import Final

# Names the clone whose Compose cluster has used the volume. See `commands.container.clone_memory`.
CLONE_MARK: Final = ".clone"

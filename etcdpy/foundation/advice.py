"""The parts of every error's advice about data that cannot be used. Doctor imports them on Windows too."""

from typing import Final

SEE_RECOVERY: Final = "See docs/operate/disaster-recovery.md in etcdpy's source"
REPLACE: Final = (
    "move this member's data away, and start it with --join and the other members' client URLs (or remove "
    "it, and add it again)"
)
SET_ASIDE: Final = (
    "run `etcdpyutl recover --data-dir=DIR --set-aside`, and start it with --join and the client URLs of the "
    "members that you keep"
)
ADD_ARCHIVE: Final = "If there is a --backup-url, add it as a second source: the archive may have every write"
RECOVER: Final = (
    f"run `etcdpyutl recover DATA-DIR --data-dir=DATA-DIR --in-place`, which salvages what is intact. "
    f"{ADD_ARCHIVE}. {SEE_RECOVERY}"
)

"""The parts of every error's advice about data that cannot be used. Doctor imports them on Windows too."""

import os
from typing import Final

lazy from etcdpy.foundation.deployment import own_deployment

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
RECOVER_ALL: Final = f"stop all members and {RECOVER}"
RECOVER_LAST_COPY: Final = "stop the member and run `etcdpyutl recover --in-place` on its data and its backup"
RESTORE_BACKUP: Final = "stop all members and run `etcdpyutl recover BACKUP-URL --data-dir=DIR --in-place`"
MOVE_DATABASE: Final = "stop this member, move member/snap/db to another volume and start it"
REPLACE_OTHERS: Final = (
    "stop the members that have the other data, move their data directories away, and start them with --join"
)


def fit_to_place(text: str) -> str:
    """In Compose or in a StatefulSet, turn a running member's steps for hosts into those of that place."""
    deployment = own_deployment()
    if deployment is None:
        return text
    replace_own = deployment.named(deployment.replace, os.environ.get("ETCD_NAME", ""))
    steps = {
        REPLACE: f"run `{replace_own}`, which deletes this member's data",
        REPLACE_OTHERS: "and run `etcdpyctl doctor` for the commands that keep it",
        RECOVER_ALL: f"run `{deployment.stop_and_recover}`",
        RECOVER_LAST_COPY: f"run `{deployment.stop_and_recover}`",
        RESTORE_BACKUP: f"run `{deployment.restore_backup}`",
        MOVE_DATABASE: "enlarge the volume",
    }
    for on_host, here in steps.items():
        text = text.replace(on_host, here)
    return text

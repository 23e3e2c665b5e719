"""The steps that several remedies share. A remedy must be complete, because the manual is not installed."""

from typing import Final

from etcdpy.foundation.advice import SET_ASIDE

REPLACE: Final = (
    "stop it, move its data away, and start it with --join and the client URLs of the other members"
)
START_RESULT: Final = (
    "On each other one, run `etcdpyutl recover --data-dir=DIR --set-aside`. Then start the recovered member, "
    "and the others with --join."
)
RECOVER: Final = (
    "stop all members, or they can become a second cluster. Run `etcdpyutl recover SOURCE... --data-dir=DIR "
    "--in-place` for one member. The sources are all data directories that are left, and the --backup-url, "
    f"which can have later writes. {START_RESULT}"
)
RECOVER_FROM_ONE: Final = (
    "stop all members, and run `etcdpyutl recover DIR... --choose=ITS-DIR --data-dir=ITS-DIR --in-place` "
    f"with the data directories of both sides (docs/operate/disaster-recovery.md). {START_RESULT}"
)
KEEP_ONE: Final = (
    "Copy the other side's writes to the side that you keep: `etcdpyctl dump ''` saves its keys, and `apply` "
    "writes those that you leave in the file. Only then stop each member that you do not keep, "
    f"{SET_ASIDE}. Restart the clients. To keep a member that has no quorum, {RECOVER_FROM_ONE}"
)

"""Decides whether a read failed because of an unreadable disk block."""

import errno
from typing import Final

# A bad sector gives EIO or ENODATA. Linux file systems report their own damage with EBADMSG and EUCLEAN.
_UNREADABLE: Final = ("EIO", "ENODATA", "EBADMSG", "EUCLEAN")


def is_unreadable(error: OSError) -> bool:
    """Whether a read has failed because the file is damaged, and not for lack of permissions or memory."""
    return errno.errorcode.get(error.errno or 0) in _UNREADABLE

"""Thresholds for the free space on a volume, shared by the server and `etcdpyctl doctor`."""

from typing import Final

# A volume is low on space if less than this fraction is free, unless the free space is at least
# `WARNING_QUOTAS` times the quota plus `PLENTY_BYTES`.
WARNING_SHARE: Final = 0.2
WARNING_QUOTAS: Final = 4
# More free space than writes can fill in one heartbeat interval.
PLENTY_BYTES: Final = 1 << 30
# Fraction of the database volume that is reserved for deletes and compactions during an alarm.
RESERVE_SHARE: Final = 0.02
RESERVE_BYTES_MIN: Final = 1 << 20
RESERVE_BYTES_MAX: Final = 256 << 20
# A member with a full volume exits only if its peers have a quorum. A peer with fewer writable bytes than
# this does not count toward that quorum, because it might exit at the same time.
PEER_BYTES_MIN: Final = 16 << 20


def is_volume_low(size_bytes: int, available_bytes: int, quota_bytes: int) -> bool:
    """Return whether a volume's free space deserves a warning. A negative quota means no quota."""
    return available_bytes < WARNING_SHARE * size_bytes and (
        quota_bytes < 0 or available_bytes < WARNING_QUOTAS * quota_bytes + PLENTY_BYTES
    )


def reserve_bytes(size_bytes: int) -> int:
    """Return the space that a member reserves for deletes and compactions on a volume of this size."""
    return min(max(int(RESERVE_SHARE * size_bytes), RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)

"""The rule about free space on the members' volumes. Only etcdpy members report their free space."""

import math
from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.proto.sizes import human_bytes
from etcdpy.server.space.thresholds import PEER_BYTES_MIN, is_volume_low, reserve_bytes
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember, Volume

# A volume counts as full if a request of this size, the default maximum, no longer fits.
REQUEST_BYTES: Final = 3 << 19
_CONTENTS: Final = {"data": "database", "wal": "log"}
_REMEDY: Final = (
    "Enlarge the volume, or remove other files from it. Never delete files in the data directory. A "
    "compaction and a defragmentation shrink the database, but the latter needs space for a copy."
)


def quota_bytes(member: SeenMember) -> int:
    """Return a member's quota: 0 if it is unknown, negative if there is none."""
    if member.status is not None and member.status.dbSizeQuota:
        return member.status.dbSizeQuota
    return 0 if member.metrics is None else member.metrics.quota_bytes


def has_full_volume(member: SeenMember) -> bool:
    """Return whether further writes can make the member exit, or raise the NOSPACE alarm."""
    return _writable_bytes(member) < REQUEST_BYTES


def can_replace_full_member(member: SeenMember) -> bool:
    """Return whether a member has enough space to stand in for a peer with a full volume in the quorum."""
    return _writable_bytes(member) >= PEER_BYTES_MIN


def _writable_bytes(member: SeenMember) -> float:
    """Return how many bytes of requests still fit on the member's volumes; infinite if it reports nothing.

    Free space gives only an upper bound. The member's own figure also accounts for the next log segment, and
    for the space that must stay free for a defragmentation.
    """
    if (metrics := member.metrics) is None:
        return math.inf
    # A request can grow the database by twice its size.
    bounds = [(volume.available_bytes - reserve_bytes(volume.size_bytes)) / 2 for volume in metrics.volumes]
    reported = math.inf if metrics.writable_bytes is None else metrics.writable_bytes
    return min([reported, *bounds])


def check_volumes(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each member whose volumes are low or full, and name the volume with the least free space."""
    for member in seen.members:
        if (metrics := member.metrics) is None:
            continue
        volumes = sorted(metrics.volumes, key=lambda volume: volume.available_bytes)
        low = [
            volume
            for volume in volumes
            if is_volume_low(volume.size_bytes, volume.available_bytes, metrics.quota_bytes)
        ]
        if not volumes:
            yield Unchecked("the volume", "its free space is not reported", member.label)
        elif has_full_volume(member):
            text = f"{_describe(volumes[0], member)} Further writes can stop this member, or all writes."
            yield Finding(Severity.WARNING, "volume-full", text, _REMEDY, (member.id,))
        elif low:
            yield Finding(Severity.WARNING, "volume-low", _describe(low[0], member), _REMEDY, (member.id,))


def _describe(volume: Volume, member: SeenMember) -> str:
    sizes = f"{human_bytes(volume.available_bytes)} of {human_bytes(volume.size_bytes)}"
    return (
        f"The volume with the {_CONTENTS.get(volume.name, volume.name)} of {member.label} has {sizes} free."
    )

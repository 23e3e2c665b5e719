"""The rule about free space on the members' volumes. Only etcdpy reports it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.doctor.report import Finding, Level, Unchecked
from etcdpy.proto.sizes import human_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.doctor.observations import Member, Observations, Volume

# As in the server: a volume is low below this share, unless LOW_QUOTAS quotas and PLENTY_BYTES still fit.
LOW_SHARE: Final = 0.2
LOW_QUOTAS: Final = 4
PLENTY_BYTES: Final = 1 << 30
# A member keeps this reserve for deletes and compactions. It is full if no large request fits beside that.
RESERVE_SHARE: Final = 0.02
RESERVE_BYTES_MIN: Final = 1 << 20
RESERVE_BYTES_MAX: Final = 256 << 20
REQUEST_BYTES: Final = 3 << 20
_CONTENTS: Final = {"data": "database", "wal": "log"}
_REMEDY: Final = (
    "Enlarge the volume, or remove other files from it. Never delete files in the data directory. A "
    "compaction and a defragmentation shrink the database, but the latter needs room for a copy."
)


def has_full_volume(member: Member) -> bool:
    """Return whether further writes can end the member, or make it raise the alarm NOSPACE."""
    return member.metrics is not None and any(map(_is_full, member.metrics.volumes))


def _is_full(volume: Volume) -> bool:
    reserve = min(max(RESERVE_SHARE * volume.size_bytes, RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)
    return volume.available_bytes < reserve + REQUEST_BYTES


def check_volumes(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report the volume of each member that has the least room, if it is low or full."""
    for member in seen.members:
        if (metrics := member.metrics) is None:
            continue
        if not metrics.volumes:
            yield Unchecked("the volume", "its free space is not reported", member.label)
        enough = LOW_QUOTAS * metrics.quota_bytes + PLENTY_BYTES
        low = [
            one
            for one in metrics.volumes
            if one.available_bytes < LOW_SHARE * one.size_bytes
            and (metrics.quota_bytes < 0 or one.available_bytes < enough)
        ]
        if worst := min(filter(_is_full, metrics.volumes), key=_room, default=None):
            text = f"{_describe(worst, member)} Further writes end this member, or stop all writes."
            yield Finding(Level.WARNING, "volume-full", text, _REMEDY, (member.id,))
        elif worst := min(low, key=_room, default=None):
            yield Finding(Level.WARNING, "volume-low", _describe(worst, member), _REMEDY, (member.id,))


def _room(volume: Volume) -> int:
    return volume.available_bytes


def _describe(volume: Volume, member: Member) -> str:
    sizes = f"{human_bytes(volume.available_bytes)} of {human_bytes(volume.size_bytes)}"
    return (
        f"The volume with the {_CONTENTS.get(volume.name, volume.name)} of {member.label} has {sizes} free."
    )

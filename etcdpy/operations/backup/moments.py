"""Defines the moment up to which an archive is replayed, and chooses the files needed to reach it.

Many entries do not raise the revision: lease grants, user changes and compactions. The state *at revision N*
is the state right after the entry that created N, so it does not depend on what is archived later. An index
can also select a moment between two revisions.
"""

import re
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from etcdpy.config.value_types import BadValue, parse_long_duration
from etcdpy.operations.backup.decision import Choice
from etcdpy.operations.backup.errors import DamagedError, NotRestorableError, SettingError
lazy from etcdpy.operations.backup.catalog import TimelineCatalog


@dataclass(frozen=True, slots=True)
class Moment:
    """A revision, a time or an index; by default the newest state.

    If both an index and a revision are given, the state at the index must have that revision.

    Attributes:
        cluster_revision: the revision of the running cluster, if known. A log that reaches it lacks no write,
            so a time after its end needs no scan.
    """

    revision: int | None = None
    time_ns: int | None = None
    index: int | None = None
    cluster_revision: int | None = None


def parse_time(text: str) -> int:
    """Parse an RFC 3339 time into Unix nanoseconds. Raises SettingError if it is invalid or has no zone."""
    example = "such as 2026-01-31T14:05:00Z or 2026-01-31T15:05:00+01:00"
    plain = re.sub(r"( [+-]\d{4}) [A-Z]{3,5}$", r"\1", text.strip().upper())  # as Go prints it
    plain = re.sub(r" *(UTC|GMT)$", "Z", plain)
    plain = re.sub(r" +(?=[+-]\d\d:?\d\d$)", "", plain)
    # `fromisoformat` reads 14.30 and 14:30.5 as fractions of a second.
    if re.search(r"[.,]", re.sub(r"(?<=\d\d:\d\d:\d\d)[.,]|(?<=[T ]\d{6})[.,]", "", plain, count=1)):
        raise SettingError(f"{text!r} is not a time {example}: only seconds may have a fraction")
    try:
        moment = datetime.fromisoformat(plain)
    except ValueError:
        raise SettingError(f"{text!r} is not a time {example}, or an age such as 10m, 1h30m or 2d") from None
    if moment.tzinfo is None:
        raise SettingError(f"the time {text!r} needs a time of day with a zone, {example}")
    if not 1970 <= moment.year < 9999:  # later error messages must be able to format the time
        raise SettingError(f"{text!r} is not a time {example}")
    nanoseconds = re.search(r"[.,]\d{6}(\d{1,3})", plain)  # `datetime` drops nanoseconds
    microseconds = (moment - datetime.fromtimestamp(0, UTC)) // timedelta(microseconds=1)
    return 1000 * microseconds + (int(nanoseconds[1].ljust(3, "0")) if nanoseconds else 0)


def parse_age(text: str, now_ns: int) -> int | None:
    """Return the time that an age such as `10m` or `2d ago` means, or None if the text is no age.

    The time is a whole millisecond, so that its printed form selects the same moment.

    Raises:
        SettingError: the age has a sign, or reaches back before 1970.
    """
    age = text.strip().removesuffix(" ago")
    if not age[-1:].isalpha():  # a duration of 0 needs no unit, but "0" may be meant as a revision
        return None
    try:
        age_s = parse_long_duration(age.lstrip("+-"))
    except BadValue:
        return None
    if age[0] in "+-":
        raise SettingError(f"the age {text!r} must not have a sign: 10m means ten minutes ago")
    time_ms = now_ns // 1_000_000 - round(1000 * age_s)
    if time_ms < 0:
        raise SettingError(f"the age {text!r} reaches back before 1970")
    return time_ms * 1_000_000


def choose_files(timeline: TimelineCatalog, moment: Moment) -> Choice:
    """Return the base and the end of the log for a moment. Raises NotRestorableError."""
    if moment.index is not None:
        return _choose_index(timeline, moment.index, moment.revision or 0)
    if moment.revision is not None:
        return _choose_revision(timeline, moment.revision)
    return timeline.choose(time_ns=moment.time_ns, cluster_revision=moment.cluster_revision)


def _choose_revision(timeline: TimelineCatalog, revision: int) -> Choice:
    """Prefer a base before the revision, because a base at that revision may include later entries."""
    with suppress(NotRestorableError):
        before = timeline.choose(revision=revision - 1)
        header = timeline.log.covering(before.last_index)
        if header is not None and header.revision_after >= revision:
            return Choice(before.base, revision, header.last_index)
    base = next((base for base in timeline.bases if base.revision == revision), None)
    return timeline.choose(revision=revision) if base is None else Choice(base, revision, base.index)


def _choose_index(timeline: TimelineCatalog, index: int, revision: int) -> Choice:
    base = next((base for base in reversed(timeline.bases) if base.index <= index), None)
    if base is not None:
        with suppress(DamagedError):
            if base.index < index:
                timeline.log.segment_with(index)
            return Choice(base, revision, index)
    raise NotRestorableError(f"the entry with index {index} cannot be restored\n{timeline.describe()}")

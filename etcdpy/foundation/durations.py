"""Parses and formats Go-style durations such as `1m30s`, for flags, config files, logs and output."""

import re
from typing import Final

NANOSECONDS: Final = 10**9
DURATION_MAX_NS: Final = 2**63 - 1
UNITS_NS: Final = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "μs": 10**3,
    "ms": 10**6,
    "s": NANOSECONDS,
    "m": 60 * NANOSECONDS,
    "h": 3600 * NANOSECONDS,
}
_PART: Final = re.compile(r"(?=.)([0-9]*)(?:\.([0-9]*))?([^0-9.]*)", re.DOTALL)
# Beyond this many digits, the integer part overflows and the fraction is below one nanosecond.
_DIGITS_MAX: Final = 20


def parse_duration(text: str) -> float:
    """Parse a duration into seconds. Raises ValueError with the same message as Go's `time.ParseDuration`."""
    invalid = ValueError(f"time: invalid duration {_quote(text)}")
    rest = text[1:] if text[:1] in ("-", "+") else text
    if rest == "0":
        return 0.0
    total = 0
    for whole, fraction, unit in _PART.findall(rest):
        if not (whole or fraction) or len(whole.lstrip("0")) > _DIGITS_MAX:
            raise invalid
        if not unit:
            raise ValueError(f"time: missing unit in duration {_quote(text)}")
        if unit not in UNITS_NS:
            raise ValueError(f"time: unknown unit {_quote(unit)} in duration {_quote(text)}")
        fraction = fraction[:_DIGITS_MAX]
        total += int(whole.lstrip("0") + fraction or "0") * UNITS_NS[unit] // 10 ** len(fraction)
    if not rest or total > DURATION_MAX_NS:
        raise invalid
    return (-total if text.startswith("-") else total) / NANOSECONDS


def duration_text(seconds: float) -> str:
    """Format seconds as Go's `time.Duration` does: `1m0s`, `1.5s`, `20ms`, `1.25µs`, `0s`."""
    nanoseconds = round(abs(seconds) * NANOSECONDS)
    if nanoseconds == 0:
        return "0s"
    sign = "-" if seconds < 0 else ""
    for unit in ("ns", "µs", "ms"):
        if nanoseconds < UNITS_NS[unit] * 1000:
            return f"{sign}{_decimal(nanoseconds, UNITS_NS[unit])}{unit}"
    minutes, rest = divmod(nanoseconds, UNITS_NS["m"])
    hours, minutes = divmod(minutes, 60)
    larger = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{larger}{_decimal(rest, NANOSECONDS)}s"


def _decimal(number: int, scale: int) -> str:
    """Return `number / scale` as a decimal without trailing zeros. `scale` is a power of ten."""
    whole, rest = divmod(number, scale)
    return f"{whole}.{rest:0{len(str(scale)) - 1}}".rstrip("0") if rest else str(whole)


def _quote(text: str) -> str:
    """Quote a string like Go's `time` package does, escaping every byte that is not printable ASCII."""
    data = re.sub(rb'["\\]', rb"\\\g<0>", text.encode("utf-8", "surrogateescape"))
    return '"' + "".join(chr(byte) if 0x20 <= byte < 0x80 else f"\\x{byte:02x}" for byte in data) + '"'

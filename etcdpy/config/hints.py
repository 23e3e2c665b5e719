"""Hints for configuration mistakes: misspelt names, misplaced keys and values of the wrong type."""

import re
from collections.abc import Callable, Collection, Iterable
from typing import Any

from etcdpy.config import removed_flags
from etcdpy.config.flags import FLAGS
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.config.value_types import BOOL, DURATION, MILLISECONDS, ValueType
from etcdpy.foundation.durations import NANOSECONDS, parse_duration
from etcdpy.foundation.similar_names import SUGGESTIONS_MAX, closest_name

# A match may refuse a start (`misspelt`), so this is stricter than for the flags of a command.
SIMILARITY_MIN = 0.8
# Above that of `svc` and `srv`, and below that of `status` and `state`.
WORD_SIMILARITY_MIN = 0.7
# Without one of these settings, data is exposed or kept elsewhere. So a similar name asks for it even with
# another word, unless that word is known to mean something else.
PROTECTIONS = "auth|ca-file|crl|allowed|root-password|recipient|config-file"
UNRELATED = "length|days|mode|mail|cakey|(crt|csr|pem)file|clientconfig|configdir"
# Keys that appear in the sample config files of older etcd releases, with a hint for each.
OBSOLETE_KEYS = {
    "debug": "use log-level: debug",
    "log-output": "use log-outputs, which is a list",
    "log-package-levels": "use log-level",
    "ca-file": "use trusted-ca-file",
}
# Names that resemble another setting more than the one that they stand for.
ALIASES = {
    "ca-file": "trusted-ca-file",  # etcd's former name
    "client-ca-file": "trusted-ca-file",
    "peer-ca-file": "peer-trusted-ca-file",
    "root-password": ROOT_PASSWORD,
    "root-password-file": ROOT_PASSWORD,
}
# The variables of clients and of scripts often share a file with those of the server.
OTHER_VARIABLES = ("password", "password-file", "backup")
REMOVED = "etcd no longer has this setting; remove it"
# Flags of other servers and of `etcdpyctl`, with a hint for each group.
FOREIGN_FLAGS = {
    ("p", "port", "host", "bind", "listen", "addr", "address", "bind-addr", "ip", "client-port", "url"): (
        "did you mean --listen-client-urls=http://127.0.0.1:PORT? Give --advertise-client-urls that URL too"
    ),
    ("peer-port", "peer-addr", "peer-bind-addr"): "did you mean --listen-peer-urls=http://127.0.0.1:PORT?",
    ("d", "dir", "data", "db", "path", "directory"): "did you mean --data-dir?",
    ("c", "f", "conf"): "did you mean --config-file?",
    ("debug", "verbose"): "did you mean --log-level=debug?",
    ("cacert", "ca-file"): "did you mean --trusted-ca-file?",
    ("endpoint", "endpoints", "user", "write-out"): "this is the server; the client is etcdpyctl",
}
TYPE_HINTS = {
    "string": "put the value in quotes",
    "[]string": 'write a list of strings: ["a", "b"]',
    "bool": "write true or false, without quotes",
}


type Match = Callable[[str, Iterable[str]], str | None]


def closest(written: str, names: Iterable[str]) -> str | None:
    """Return the name that was probably meant, ignoring case, separators and the prefix `ETCD_`."""
    return closest_name(written, names, SIMILARITY_MIN, _letters)


def misspelt(written: str, names: Iterable[str]) -> str | None:
    """Return the `closest` name, unless `written` has another word, as `backup-hour` for `backup-url`."""
    if (name := closest(written, names)) is None:
        return None
    typed = _letters(written)
    if re.search(PROTECTIONS, name):
        return None if re.search(UNRELATED, typed) else name
    meant = ""  # both end up with only the words that differ
    for word in name.split("-"):
        meant += "" if word in typed else word
        typed = typed.replace(word, "", 1)
    if not meant:
        return name if re.fullmatch("[a-z]?", typed) else None
    has_one_wrong = len(typed) == len(meant) and sum(map(str.__ne__, typed, meant, strict=True)) == 1
    is_slip = has_one_wrong or sorted(typed) == sorted(meant) or meant.startswith(typed)
    return name if is_slip or closest_name(typed, [meant], WORD_SIMILARITY_MIN) else None


def flag_hint(written: str, names: Collection[str]) -> str:
    """Return a hint for an unknown flag, or ""."""
    if meant := closest(written, names):
        return f"did you mean --{meant}?"
    for foreign, hint in FOREIGN_FLAGS.items():
        if written in foreign:
            return hint
    longer = [name for name in names if name.startswith(written)] or [
        name for name in names if f"-{written}-" in f"-{name}-"
    ]
    return f"did you mean --{' or --'.join(longer)}?" if 0 < len(longer) <= SUGGESTIONS_MAX else ""


def _letters(name: str) -> str:
    letters = re.sub("[^a-z0-9]", "", name.lower()).replace("directory", "dir").replace("certificate", "cert")
    return letters.removeprefix("etcd").removeprefix("experimental")


def meant_setting(variable: str, match: Match = closest) -> str | None:
    """Return the setting that an unknown variable resembles. Those of other programs resemble none."""
    if not (prefix := re.match("(ETCD(PY)?|ETDC|ECTD)[-_]", variable, re.IGNORECASE)):
        return None
    name = match(variable[prefix.end() :], [*FLAGS, *ALIASES, *OTHER_VARIABLES, "config-file"])
    return None if name is None or name in OTHER_VARIABLES else ALIASES.get(name, name)


def key_hint(key: str, blocks: Collection[str]) -> str:
    """Return a hint for an unknown config file key, given as `block/key`."""
    block, _, written = key.rpartition("/")
    if written in OBSOLETE_KEYS:
        return OBSOLETE_KEYS[written]
    if written.startswith("proxy") or written in removed_flags.IGNORED:
        return REMOVED
    name, meant = meant_keys(key, blocks)
    if name is None:
        return "remove it or correct its name; `etcdpy --help` lists the settings"
    if name == ROOT_PASSWORD:
        return "only the variables ETCD_ROOT_PASSWORD and ETCD_ROOT_PASSWORD_FILE set the root password"
    if not meant:
        return f"--{name} exists only as a flag and a variable, which a config file disables"
    if meant[0].rpartition("/")[0] == block:
        return f"did you mean {meant[0].rpartition('/')[2]}?"
    return f"did you mean {' or '.join(map(_place, meant))}?"


def meant_keys(key: str, blocks: Collection[str], match: Match = closest) -> tuple[str | None, list[str]]:
    """Return the flag name or bare key that an unknown `block/key` resembles, and its config file keys."""
    block, _, written = key.rpartition("/")
    meanings: dict[str, list[str]] = {}
    for known in [*blocks, *(flag.file_key for flag in FLAGS.values() if flag.file_key)]:
        meanings.setdefault(known.rpartition("/")[2], []).append(known)
    for flag in FLAGS.values():
        meanings.setdefault(flag.name, [flag.file_key] if flag.file_key else [])
    name = match(written, [*meanings, *ALIASES])
    if name is None and block and block not in blocks:  # such as `url` in a block `backup`
        name = match(key, FLAGS)
    name = ALIASES.get(name or "", name)
    keys = meanings.get(name or "", [])
    return name, [known for known in keys if known.rpartition("/")[0] == block] or keys


def _place(key: str) -> str:
    block, _, name = key.rpartition("/")
    return f"{name} in the block {block}" if block else f"{name} without indentation"


def value_hint(value_type: ValueType[Any], value: object) -> str:
    """Return a hint for a config file value that has the wrong type."""
    if value_type is DURATION:
        try:
            return f"write nanoseconds: {round(parse_duration(str(value)) * NANOSECONDS)}"
        except ValueError:
            return "write nanoseconds: 5000000000 for 5s"
    if value_type.go_type == "string" and isinstance(value, list):
        return "write one string, with commas between its items"
    if value_type.go_type == "string" and isinstance(value, dict):
        return "write one string in quotes, on the same line as the key"
    return TYPE_HINTS.get(value_type.go_type) or f"{text_hint(value_type)}, without quotes"


def text_hint(value_type: ValueType[Any]) -> str:
    """Return a hint for an invalid flag or variable value, or "" if the error message needs no hint."""
    if value_type is DURATION:
        return "write a number with a unit, such as 500ms, 5s or 1h"
    if value_type is BOOL:
        return "write true or false"
    if value_type is MILLISECONDS:
        return "write a whole number of milliseconds, with no unit"
    if "int" in value_type.go_type:
        sign = "sign, " if value_type.go_type.startswith("u") else ""
        return f"write a whole number with no {sign}separator or unit"
    return value_type.hint

"""Reads the config file (YAML or JSON) with the rules and error messages of etcd.

etcd converts YAML to JSON and uses Go's JSON decoder, which determines the rules: keys are case-insensitive,
unknown keys are ignored, null means the default, types have to match exactly, and errors name the field and
its Go type. The settings for TLS, discovery and sockets are in nested blocks.

Unlike etcd, etcdpy warns about what it ignores, and adds the line and a remedy to each error.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from etcdpy.config import removed_flags
from etcdpy.config.flags import FLAGS
from etcdpy.config.hints import key_hint, meant_keys, misspelt, value_hint
from etcdpy.config.unmet import EMPTY_ASKS, UNEXPANDED, Request, fitting
from etcdpy.config.value_types import BOOL, DURATION, BadValue, ConfigError, ValueType, WrongType, json_type
from etcdpy.config.yaml_text import UNDECODABLE, Document, parse_document
from etcdpy.foundation.paths import read_small_file
from etcdpy.foundation.text_input import decode_text
from etcdpy.foundation.yaml_events import SYNTAX_HINT, syntax_hint

# The Go type of each nested block in etcd, used in error messages.
BLOCKS = {
    "client-transport-security": "embed.securityConfig",
    "peer-transport-security": "embed.securityConfig",
    "discovery-config": "v3discovery.DiscoveryConfig",
    "discovery-config/secure": "clientv3.SecureConfig",
    "discovery-config/auth": "clientv3.AuthConfig",
    "socket-options": "transport.SocketOpts",
}
DURATION_USUAL_MIN_S = 0.000_1
IGNORED_PART = "ignored a part of the config file"


def _keys() -> dict[str, tuple[str, ValueType[Any]]]:
    """Map each config file key to its flag name and type. Nested keys have the form `block/key`."""
    keys = {
        flag.file_key: (flag.name, flag.value_type) for flag in FLAGS.values() if flag.file_key is not None
    }
    for name in removed_flags.RENAMED:
        keys[removed_flags.PREFIX + name] = (removed_flags.PREFIX + name, FLAGS[name].value_type)
    for name in removed_flags.GATED:
        keys[name] = (name, BOOL)
    return keys


KEYS = _keys()


@dataclass(frozen=True, slots=True)
class FileWarning:
    """A warning about a config file line that has no effect or is probably a mistake."""

    line: int
    message: str
    hint: str


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A config file's values, keyed by flag name, its warnings, and the settings in its ignored parts."""

    values: dict[str, Any] = field(default_factory=dict)
    warnings: list[FileWarning] = field(default_factory=list)
    unmet: list[Request] = field(default_factory=list)


def read_file(path: str) -> ConfigFile:
    """Read a config file. Raises ConfigError with the path, the line and the remedy."""
    try:
        document = parse_document(_read_bytes(path))
        found = _read_document(document)
    except ConfigError as error:
        error.path = path
        raise
    found.unmet.extend(_ignored_settings(document, path))
    return found


def _read_bytes(path: str) -> bytes:
    hint = "give --config-file the path of a YAML or JSON file that this user can read"
    try:
        with Path(path).open("rb") as file:
            data = read_small_file(file)
    except OSError as error:
        raise ConfigError(f"open {path}: {(error.strerror or str(error)).lower()}", hint=hint) from error
    # An interrupted write leaves an empty file. With the defaults, a member would serve a new, open store.
    if not decode_text(data, "replace").strip():
        raise ConfigError("the config file is empty", hint="restore it, or write {} into it for the defaults")
    return data


def _read_document(document: Document) -> ConfigFile:
    found = ConfigFile()
    content = document.content
    if isinstance(content, dict):
        _read_block(content, "", document, found)
    elif content is not None:
        text = json_error(f"cannot unmarshal {json_type(content)} into Go value of type embed.configYAML")
        raise ConfigError(text, hint=syntax_hint(str(content)))
    if content is None and not document.ignored:
        found.warnings.append(FileWarning(1, "the config file is empty", "all settings have their defaults"))
    found.warnings.extend(FileWarning(line, IGNORED_PART, hint) for line, hint in document.ignored)
    found.warnings.sort(key=lambda warning: warning.line)
    return found


def _read_block(block: Mapping[object, object], prefix: str, document: Document, found: ConfigFile) -> None:
    # Sort the keys as Go's JSON encoder does, so that we report the same first error as etcd.
    for written, value in sorted(block.items(), key=lambda item: str(item[0])):
        key = prefix + str(written).lower()
        line = document.lines.get(key, 0)
        if key not in KEYS and key not in BLOCKS:
            name = _without_value(key)
            hint = key_hint(key, BLOCKS) if name == key else SYNTAX_HINT
            found.warnings.append(FileWarning(line, f"ignored unknown key {name} in the config file", hint))
        elif value is None:
            if key in KEYS and KEYS[key][0] in EMPTY_ASKS:
                found.values[KEYS[key][0]] = ""
        elif key in KEYS:
            name, value_type = KEYS[key]
            found.values[name] = _load_value(key, value_type, value, line)
            if hint := _doubt(value_type, value):
                found.warnings.append(FileWarning(line, f"unusual value of {key} in the config file", hint))
        elif isinstance(value, dict):
            _read_block(value, key + "/", document, found)
        else:
            text = wrong_type_message(json_type(value), key, BLOCKS[key])
            raise ConfigError(text, hint=f"this is a block: {SYNTAX_HINT}", line=line)


def _without_value(key: str) -> str:
    """Strip the value, which may be a secret, from a key. The parsed key includes it if `: ` is missing."""
    return re.split("[:= \t]", key)[0]


def _ignored_settings(document: Document, path: str) -> Iterator[Request]:
    """Yield a request for each key that resembles a setting but is not read."""
    for content in (document.content, *document.unread):
        is_read = content is document.content
        for key, value in _leaves(content, ""):
            if (is_read and key in KEYS) or not (names := fitting(_meant_settings(key), value)):
                continue
            cause = f"the key {_without_value(key).rpartition('/')[2]} of the config file is ignored"
            hint = key_hint(key, BLOCKS) if is_read else "write each key once, and all in one YAML document"
            yield Request(names, cause, hint, str(value), path, document.lines.get(key, 0) if is_read else 0)


def _leaves(content: object, prefix: str) -> Iterator[tuple[str, object]]:
    """Yield `(block/key, value)` for each value that is no block."""
    if isinstance(content, dict):
        for written, value in content.items():
            yield from _leaves(value, f"{prefix}/{str(written).lower()}".removeprefix("/"))
    else:
        yield prefix, content


def _meant_settings(key: str) -> list[str]:
    name, keys = (None, [key]) if key in KEYS else meant_keys(key, BLOCKS, misspelt)
    flags = [KEYS[known][0] for known in keys if known in KEYS]
    # Outside a block, the name of a flag decides between the ports.
    return [name] if name and (not keys or ("/" not in key and name in flags)) else flags


def _load_value(key: str, value_type: ValueType[Any], value: object, line: int) -> Any:
    try:
        loaded = value_type.load(value)
    except WrongType as error:
        go_type = value_type.go_type if error.index is None else "string"
        text = wrong_type_message(str(error), key, go_type, error.index)
        raise ConfigError(text, hint=value_hint(value_type, value), line=line) from error
    except BadValue as error:
        text = f"unexpected error setting up {key}: {error}"
        raise ConfigError(text, hint=value_type.hint, line=line) from error
    if UNDECODABLE in str(value):
        raise ConfigError(f"the value of {key} is not UTF-8", hint="save the file as UTF-8", line=line)
    if "\0" in "".join(value if isinstance(value, list) else [str(value)]):
        hint = "put a value with backslashes in single quotes"
        raise ConfigError(f"the value of {key} contains a zero byte", hint=hint, line=line)
    return loaded


def _doubt(value_type: ValueType[Any], value: object) -> str:
    """Return a hint if a value is valid but probably a mistake, and an empty string otherwise."""
    if value_type is DURATION and 0 < value_type.load(value) < DURATION_USUAL_MIN_S:
        return f"the unit is nanoseconds; write {value}000000000 for {value}s"
    if isinstance(value, str) and value.startswith(("\u201c", "\u2018", "\xa0")):
        return "curved quotes and no-break spaces are part of the value; use straight quotes and spaces"
    if isinstance(value, str) and re.search(UNEXPANDED, value):
        return "~ and $ are not expanded; write the whole value"
    return ""


def wrong_type_message(found: str, key: str, go_type: str, index: int | None = None) -> str:
    path = f".{key.replace('/', '.')}"
    place = f"Go struct field {path}" if index is None else f"{path}.{index}"
    return json_error(f"cannot unmarshal {found} into {place} of type {go_type}")


def json_error(text: str) -> str:
    return f"error unmarshaling JSON: while decoding JSON: json: {text}"

"""Creates a `Config` from the command line, environment variables or a config file.

All three sources set the flags defined in `flags`. If a config file is given, the other two sources are
ignored. Setting the same flag on the command line and in the environment is an error. The logger does not
exist until the settings are loaded, so log messages are collected as `DeferredLog` records.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from etcdpy.config import removed_flags
from etcdpy.config.flags import (
    CLIENT_URL_DEFAULT,
    DATA_DIR_DEFAULT,
    FLAGS,
    INITIAL_CLUSTER_DEFAULT,
    PEER_URL_DEFAULT,
    variable_of,
)
from etcdpy.config.hints import closest, flag_hint, meant_setting, misspelt, text_hint
from etcdpy.config.image_variables import ALLOW_NONE
from etcdpy.config.settings import PEER_TIMEOUT_MIN_S, Config
from etcdpy.config.unmet import EMPTY_ASKS, ETCD_SOURCES, PLACE, PLACES, UNEXPANDED, Request, fitting, is_on
from etcdpy.config.value_types import BOOL, REPEATED, STRING, BadValue, ConfigError, ValueType
from etcdpy.foundation.redaction import hide_in_arguments, hide_in_setting, looks_secret
from etcdpy.foundation.text_input import bare_value, check_variable_names, find_wrapping
lazy from etcdpy.config.file import read_file
lazy from etcdpy.state.cluster.urls import Url

CONFIG_FILE = "config-file"
CHECK_CONFIG = "check-config"
VERSION = "version"
COMMAND_FLAGS = (CONFIG_FILE, CHECK_CONFIG, VERSION)
VERSION_VARIABLE = "ETCD_VERSION"
PREFIX = "ETCD_"
DISCOVERY_FLAGS = ("discovery", "discovery-srv", "discovery-srv-name", "discovery-endpoints")
# In a config file, an empty or zero value for one of these flags selects its default.
EMPTY_IS_DEFAULT = ("cors", "initial-cluster-state", "self-signed-cert-validity")
# Cluster and member ids are derived from these flags, so they must be read exactly as etcd reads them.
TOKEN_FLAGS = ("initial-cluster-token", "discovery-token")
ENVIRONMENT_FILE_HINT = "save the environment file with LF line ends, and without quotes if Docker reads it"

# The value type for ignored flags, which can be given with any value or without one.
IGNORED: ValueType[str] = ValueType("", str, str, str, is_bool=True)


class UsageError(Exception):
    """The command line is invalid. The message matches Go's `flag` package."""

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.hint = hint


class HelpRequested(Exception):
    """`--help` was given."""


class VersionRequested(Exception):
    """`--version` was given."""


class ShadowedVariable(ConfigError):
    """A flag is set both on the command line and in the environment."""

    def __init__(self, variable: str) -> None:
        super().__init__(
            "conflicting environment variable is shadowed by corresponding command-line flag "
            "(either unset environment variable or disable flag))"
        )
        self.variable = variable


@dataclass(frozen=True, slots=True)
class DeferredLog:
    """A log message that is held back until the logger has been created."""

    level: Literal["info", "warn"]
    message: str
    fields: Mapping[str, object]


def load(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    messages: list[DeferredLog],
    default_host: Callable[[], str | None] = lambda: None,
) -> Config:
    """Load the settings. Each value is validated on its own; combinations are not checked here.

    Args:
        messages: the list to which log messages are appended.
        default_host: returns this machine's address, which replaces `localhost` in advertised URLs.
    """
    values = parse_arguments(arguments)
    if values.pop(VERSION, False):
        raise VersionRequested
    values.pop(CHECK_CONFIG, None)
    if "join-password" in values:
        raise ConfigError(
            "other users could read --join-password; use --join-password-file or ETCD_JOIN_PASSWORD"
        )
    try:
        check_variable_names(environment, PREFIX, ALLOW_NONE)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    path = values.get(CONFIG_FILE) or variable_text(CONFIG_FILE, environment, messages)
    unmet = list(_unmet_variables(environment, has_file=bool(path)))
    if path:
        unmet += _beside_file(values, environment)
        unmet += _remove_empty(dict(values), "")
        ignored = [f"--{name}" for name in values if name != CONFIG_FILE]
        variables = (variable_of(name) for name in all_names() if name not in COMMAND_FLAGS)
        ignored += filter(environment.get, variables)
        values = from_file(path, ignored, messages, unmet)
    else:
        values = {**values, **from_environment(values.keys(), environment, messages)}
        values.pop(CONFIG_FILE, None)
    if values.get("host-whitelist") == ():
        # The empty value selects the default, `*`. If that counted as a choice, it would admit all web pages.
        del values["host-whitelist"]
    unmet += _remove_empty(values, path)
    unmet += _unexpanded_places(values)
    explicit = frozenset(values)
    values, warnings = removed_flags.replace_removed(values)
    warnings += [
        f"--{name} has no effect below {PEER_TIMEOUT_MIN_S:g}s"
        for name in ("raft-read-timeout", "raft-write-timeout")
        if 0 < values.get(name, 0) < PEER_TIMEOUT_MIN_S
    ]
    messages.extend(DeferredLog("warn", warning, {}) for warning in warnings)
    if any(values.get(name) for name in DISCOVERY_FLAGS):
        # Discovery disables the default initial cluster, even if a config file spells out the default value.
        is_default = "initial-cluster" not in explicit
        if is_default or (path and values["initial-cluster"] == INITIAL_CLUSTER_DEFAULT):
            values["initial-cluster"] = ""
    values = {name: value for name, value in values.items() if value != () or not FLAGS[name].default}
    if "listen-client-urls" in explicit and "advertise-client-urls" not in explicit and not path:
        # The default advertised URL would be wrong. Clear it, so that validation reports the missing flag.
        values["advertise-client-urls"] = ()
    given_peer_urls = values.get("initial-advertise-peer-urls")
    fill_hosts(values, default_host, messages)
    attributes = {FLAGS[name].attribute: value for name, value in values.items()}
    attributes["has_detected_peer_url"] = values.get("initial-advertise-peer-urls") != given_peer_urls
    return Config(**attributes, explicit=explicit, unmet=tuple(unmet))


def _unmet_variables(environment: Mapping[str, str], *, has_file: bool) -> Iterator[Request]:
    """Yield a request for each variable that is misspelt, or is one of `EMPTY_ASKS` and empty."""
    known = {variable_of(name): name for name in all_names()}
    for variable, text in environment.items():
        if known.get(variable) in EMPTY_ASKS and not text.strip():
            yield _empty_request(known[variable], variable)
        match = closest if "=http" in text else misspelt  # a list of members shows what was meant
        meant = None if variable in known else meant_setting(variable, match)
        # A config file that is not read may be the only place that names the data directory.
        name = "data-dir" if meant == CONFIG_FILE and not has_file else meant
        if meant and name and (names := fitting([name], text)):
            hint = f"did you mean {variable_of(meant)}? Otherwise unset it"
            yield Request(names, f"{variable} is not a known variable", hint, text.strip())


def _beside_file(values: Mapping[str, Any], environment: Mapping[str, str]) -> Iterator[Request]:
    """Yield a request for each of the flags and variables, which a config file disables."""
    for name, flag in FLAGS.items():
        block, _, key = str(flag.file_key).rpartition("/")
        hint = f"move it into the file, as {key}" + (f" in the block {block}" if block else "")
        given = flag.value_type.format(values[name]) if name in values else ""
        for source, text in ((f"--{name}", given), (flag.variable, environment.get(flag.variable, ""))):
            if is_on(text) and text != str(DATA_DIR_DEFAULT):
                yield Request((name,), f"{source} is ignored beside a config file", hint, text.strip())


def _remove_empty(values: dict[str, Any], path: str) -> Iterator[Request]:
    """Unset the settings whose empty variable would count as unset too, and yield the same requests."""
    for name in (*EMPTY_ASKS, "data-dir", "wal-dir"):
        value = values.get(name, "unset")
        if isinstance(value, str) or name == "backup-recipient":
            value = "".join(value).strip()
        if value in ("", (), None, DATA_DIR_DEFAULT):
            del values[name]
            if name in EMPTY_ASKS and not (path and name in ETCD_SOURCES):
                yield _empty_request(name, f"{FLAGS[name].file_key} in {path}" if path else f"--{name}")


def _unexpanded_places(values: Mapping[str, Any]) -> Iterator[Request]:
    for name in PLACES if "data-dir" in values else (*PLACES, "name"):
        text = str(values.get(name, ""))
        if re.search(UNEXPANDED, text) and not os.path.lexists(text.removeprefix("file://")):
            hint = "write the whole value. If a path has this very name, create it first"
            yield Request((PLACE,), f"--{name} has ~ or a variable, which is not expanded", hint)


def _empty_request(name: str, source: str) -> Request:
    other = "or none for plain text" if name == "backup-recipient" else "or remove it"
    return Request((name,), f"{source} is empty", f"give it a value, {other}")


def from_file(
    path: str, ignored: Sequence[str], messages: list[DeferredLog], unmet: list[Request]
) -> dict[str, Any]:
    """Return a config file's values by flag name, and warn about the `ignored` flags and variables.

    The settings in the file's ignored parts are appended to `unmet`.
    """
    found = read_file(path)
    unmet += found.unmet
    loaded = (
        "loaded server configuration, other configuration command line flags and environment "
        "variables will be ignored if provided"
    )
    messages.append(DeferredLog("info", loaded, {"path": path}))
    for warning in found.warnings:
        fields = {"path": path, "line": warning.line, "hint": warning.hint}
        messages.append(DeferredLog("warn", warning.message, fields))
    if ignored:
        fields = {"path": path, "ignored": ", ".join(ignored), "hint": "move these settings into the file"}
        messages.append(DeferredLog("warn", "the config file disables flags and variables", fields))
    return {name: value for name, value in found.values.items() if value or name not in EMPTY_IS_DEFAULT}


def parse_arguments(arguments: Sequence[str]) -> dict[str, Any]:
    """Parse Go's flag syntax: `-x v`, `--x=v`, and `--x` for booleans. Return the values by flag name."""
    values: dict[str, Any] = {}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        if len(argument) < 2 or not argument.startswith("-"):
            hint = "write each flag as --name=value, with two plain dashes and no space around ="
            raise ConfigError(f'"{hide_in_setting(argument)}" is not a valid flag', hint=hint)
        if argument == "--":
            if rest:
                raise ConfigError(f'"{hide_secrets(rest)[0]}" is not a valid flag')
            break
        name, equals, text = argument.removeprefix("-").removeprefix("-").partition("=")
        if name == "" or name.startswith("-"):
            raise UsageError(f"bad flag syntax: {hide_secrets([argument])[0]}")
        value_type = type_of(name)
        if value_type is None:
            if name in ("h", "help"):
                raise HelpRequested
            hint = flag_hint(name, [*FLAGS, *COMMAND_FLAGS])
            raise UsageError(f"flag provided but not defined: {hide_secrets(['-' + name])[0]}", hint)
        if not equals:
            if value_type.is_bool:
                text = "true"
            elif rest:
                text = rest.pop(0)
            else:
                raise UsageError(f"flag needs an argument: -{name}")
        value = parse_value(name, value_type, text)
        values[name] = values.get(name, ()) + value if value_type is REPEATED else value
    return values


def parse_value(name: str, value_type: ValueType[Any], text: str) -> Any:
    try:
        return value_type.parse(text)
    except BadValue as error:
        form = (
            'invalid boolean value "{}" for -{}: {}'
            if value_type.is_bool
            else 'invalid value "{}" for flag -{}: {}'
        )
        raise UsageError(form.format(hide_in_setting(text), name, error), text_hint(value_type)) from error


def type_of(name: str) -> ValueType[Any] | None:
    """Return the type of a flag's value, or None for an unknown flag."""
    name = removed_flags.new_name(name) or name
    if name in FLAGS:
        return FLAGS[name].value_type
    if name in removed_flags.GATED or name in (VERSION, CHECK_CONFIG):
        return BOOL
    if name == CONFIG_FILE:
        return STRING
    return IGNORED if name in removed_flags.IGNORED else None


def is_secret(name: str) -> bool:
    """Return whether a flag's value must be hidden. The flag may belong to a program that embeds etcdpy."""
    return FLAGS[name].is_secret if name in FLAGS else looks_secret(name)


def hide_secrets(arguments: Sequence[str]) -> list[str]:
    """Return the command line with its secrets masked."""
    return hide_in_arguments(arguments, is_secret)


def all_names() -> list[str]:
    """Return the names of all accepted flags, including removed ones."""
    renamed = {removed_flags.PREFIX + name for name in removed_flags.RENAMED}
    return sorted({*FLAGS, *renamed, *removed_flags.GATED, *removed_flags.IGNORED, VERSION, CONFIG_FILE})


def from_environment(
    given: set[str] | Any, environment: Mapping[str, str], messages: list[DeferredLog]
) -> dict[str, Any]:
    """Return the values of environment variables by flag name.

    Args:
        given: the flags on the command line.

    Raises:
        ShadowedVariable: one of these flags is also set in the environment.
        ConfigError: a value is invalid.
    """
    environment = dict(environment)
    special = environment.pop(VERSION_VARIABLE, "")
    if special:
        fields = {"key": VERSION_VARIABLE, "value": special}
        messages.append(DeferredLog("warn", "cannot set special environment variable", fields))
    shadowing = {variable_of(name) for name in given}
    values: dict[str, Any] = {}
    used: set[str] = set()
    invalid: ConfigError | None = None
    for name in all_names():
        variable = variable_of(name)
        text = variable_text(name, environment, messages)
        value_type = type_of(name)
        if value_type is None or variable in shadowing or not text:
            continue
        used.add(variable)
        try:
            values[name] = value_type.parse(text)
        except BadValue as error:
            reason = f'invalid value "{hide_in_setting(text)}" for {variable}: {error}'
            hint = "put the comment on a line of its own" if " #" in text else text_hint(value_type)
            invalid = ConfigError(reason, hint=hint)
            continue
        shown = hide_in_setting(text, is_secret=is_secret(name))
        fields = {"variable-name": variable, "variable-value": shown}
        messages.append(DeferredLog("info", "recognized and used environment variable", fields))
    for variable, text in environment.items():
        if variable in shadowing:
            raise ShadowedVariable(variable)
        if variable.startswith(PREFIX) and variable not in used and text.strip():
            meant = meant_setting(variable) or ""
            shown = hide_in_setting(text, is_secret=looks_secret(variable) or is_secret(meant))
            fields = {"environment-variable": f"{variable}={shown}"}
            if meant and variable_of(meant) != variable:
                fields["hint"] = f"did you mean {variable_of(meant)}?"
            messages.append(DeferredLog("warn", "unrecognized environment variable", fields))
    if invalid is not None:
        raise invalid
    return values


def variable_text(name: str, environment: Mapping[str, str], messages: list[DeferredLog]) -> str:
    """Return a flag's value from the environment, without white space around it. Raises ConfigError."""
    variable = variable_of(name)
    given = environment.get(variable, "")
    if f"\r{PREFIX}" in given:
        raise ConfigError(f"{variable} contains further variables", hint=ENVIRONMENT_FILE_HINT)
    if not find_wrapping(given):
        return given
    if os.path.lexists(given) or os.path.lexists(f"{given}.etcd"):
        text = given  # a path with this exact name exists and may hold the member's data
    elif name in TOKEN_FLAGS or is_secret(name):
        text = given.removesuffix("\r")
    else:
        try:
            return bare_value(variable, given)
        except ValueError as error:
            raise ConfigError(str(error), hint=ENVIRONMENT_FILE_HINT) from None
    if find_wrapping(text):
        fields = {"variable-name": variable, "hint": ENVIRONMENT_FILE_HINT}
        messages.append(DeferredLog("warn", "kept quotes or white space around a variable's value", fields))
    return text


def fill_hosts(
    values: dict[str, Any], default_host: Callable[[], str | None], messages: list[DeferredLog]
) -> None:
    """Replace the default `localhost` URLs with this machine's address when listening on 0.0.0.0."""
    pairs = (
        ("listen-peer-urls", "initial-advertise-peer-urls", PEER_URL_DEFAULT),
        ("listen-client-urls", "advertise-client-urls", CLIENT_URL_DEFAULT),
    )
    for listen, advertise, default in pairs:
        listened: Url = values.get(listen, (default,))[0]
        if listened.is_unix or listened.host != "0.0.0.0" or values.get(advertise, (default,)) != (default,):
            continue
        host = default_host()
        if host is None:
            messages.append(DeferredLog("info", "failed to detect default host", {}))
            return
        values[advertise] = (type(default)(f"{listened.scheme}://{host}:{listened.port}"),)
        messages.append(DeferredLog("info", "detected default host for advertise", {"host": host}))

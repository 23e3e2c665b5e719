"""Reads the settings of a client from etcdctl's environment variables, or from a context."""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final
lazy from pathlib import Path

from etcdpy.client.errors import AuthFailed
from etcdpy.client.etcdctl_settings import (
    KEEPALIVE_TIME_S_MIN,
    VARIABLE_PREFIX,
    TlsOptions,
    split_user,
    variable_name,
    variable_value,
)
from etcdpy.client.settings import BadEndpoint, Endpoint, Settings
from etcdpy.foundation.durations import parse_duration
from etcdpy.foundation.redaction import hide_in_user
from etcdpy.foundation.text_input import FileError, check_variable_names, parse_bool, split_list
lazy from etcdpy.client.contexts import find_context, read_context
lazy from etcdpy.client.transport.srv import srv_endpoints

type Variables = Mapping[str, str]


def _parse_timeout(text: str) -> float:
    seconds = parse_duration(text)
    if seconds <= 0:
        raise ValueError(f"the duration {text} is not positive")
    return seconds


def _parse_limit(text: str) -> int:
    """Parse a size limit in bytes. As in etcdctl, 0 selects the default, which here is no limit."""
    limit = int(text, 0)
    return limit if limit > 0 else -1


# For each setting that maps to one etcdctl flag: the flag's name and its parser.
_FLAGS: Final[dict[str, tuple[str, Callable[[str], object]]]] = {
    "timeout": ("command-timeout", _parse_timeout),
    "dial_timeout": ("dial-timeout", _parse_timeout),
    "keepalive_time": ("keepalive-time", lambda text: max(parse_duration(text), KEEPALIVE_TIME_S_MIN)),
    "keepalive_timeout": ("keepalive-timeout", parse_duration),
    "max_request_bytes": ("max-request-bytes", _parse_limit),
    "max_message_bytes": ("max-recv-bytes", _parse_limit),
    "proxy_from_env": ("proxy-from-env", parse_bool),
}


def read_settings(given: Mapping[str, Any]) -> Settings:
    """Build settings from the `given` attributes, and from environment variables for the rest.

    Raises the same errors as `Client.from_env`.
    """
    check_variable_names(os.environ, VARIABLE_PREFIX)
    variables = dict(os.environ)
    for name in map(variable_name, ("user", "password")):  # the server needs UTF-8, whatever the locale is
        variables[name] = os.fsencode(variables.get(name, "")).decode(errors="surrogateescape")
    return _build_settings(variables, given)


def read_context_settings(name: str, given: Mapping[str, Any]) -> Settings:
    """Build settings like `read_settings`, but from the file of a context instead of the environment."""
    path = find_context(name, "`from_context`")
    try:
        variables = read_context(path)
        settings = _build_settings(variables, given)
    except (FileError, ValueError) as error:
        raise ValueError(f"{path}: {error}") from None
    if not isinstance(settings.password, str) or "password" in given:
        return settings
    unused = [settings.password]  # the first login needs no file
    return replace(settings, password=lambda: unused.pop() if unused else _reread(path, variables, given))


def _reread(path: Path, before: Variables, given: Mapping[str, Any]) -> Any:
    """Return a context's current password. That of another login must not be sent to this cluster."""
    try:
        now = read_context(path)
        found = _read_credentials(now, given)
        is_same_user = found.get("user") == _read_credentials(before, given)["user"]
        if not is_same_user or _cluster_names(now).isdisjoint(_cluster_names(before)):
            raise ValueError("it now names another user or cluster")
    except (FileError, OSError, ValueError) as error:
        raise AuthFailed(f"{path}: {error}") from None
    return found["password"]


def _cluster_names(variables: Variables) -> set[str]:
    return set(split_list(_text(variables, "discovery-srv") or _text(variables, "endpoints")))


def _build_settings(variables: Variables, given: Mapping[str, Any]) -> Settings:
    found = _read_credentials(variables, given)
    for name, (flag, parse) in _FLAGS.items():
        if name not in given and _text(variables, flag):
            found[name] = _parse(variables, flag, parse, None)
    if "tls" not in given:
        found["tls"] = TlsOptions.from_flags(partial(_text, variables), partial(_is_set, variables)).load()
    if "endpoints" not in given and (endpoints := _read_endpoints(variables)):
        found["endpoints"] = endpoints
    settings = Settings(**{**found, **given})
    # A shell often keeps the certificates of another cluster, and etcdctl ignores them for `http://`. With a
    # login or a demand for TLS they stay, so that the client refuses the endpoint and sends no secret.
    has_secret = settings.password is not None or settings.token
    is_optional = "tls" not in given and not has_secret and _is_set(variables, "insecure-transport")
    if is_optional and not any(Endpoint.parse(text).is_secure(settings.tls) for text in settings.endpoints):
        return replace(settings, tls=None)
    return settings


def _read_credentials(variables: Variables, given: Mapping[str, Any]) -> dict[str, Any]:
    if given.get("token") or ("user" in given and (given["user"] is None or "password" in given)):
        return {}
    token = _text(variables, "auth-jwt-token")
    if token and not given.keys() & {"user", "password", "token"}:
        return {"token": token}
    if "user" in given:
        user = given["user"]
        password = _text(variables, "password") or None
    else:
        user, password = split_user(_text(variables, "user"), _text(variables, "password"))
    if not user:
        return {}
    if "password" in given:
        return {"user": user}
    if password is None:
        raise ValueError(f"the user {hide_in_user(user)!r} has no password; set {variable_name('password')}")
    return {"user": user, "password": password}


def _read_endpoints(variables: Variables) -> tuple[str, ...]:
    domain = _text(variables, "discovery-srv")
    if not domain:
        return _parse(variables, "endpoints", _parse_endpoints, ())
    https_only = not _is_set(variables, "insecure-discovery")
    return srv_endpoints(domain, name=_text(variables, "discovery-srv-name"), https_only=https_only)


def _parse_endpoints(text: str) -> tuple[str, ...]:
    endpoints = tuple(Endpoint.parse(endpoint).text for endpoint in split_list(text))
    if not endpoints:
        raise BadEndpoint(f"{text!r} names no endpoint")
    return endpoints


def _is_set(variables: Variables, flag: str) -> bool:
    return _parse(variables, flag, parse_bool, flag in ("insecure-discovery", "insecure-transport"))


def _parse[T](variables: Variables, flag: str, parse: Callable[[str], T], default: T) -> T:
    """Parse a flag's environment variable. If it is invalid, raise a ValueError that names the variable."""
    text = _text(variables, flag)
    try:
        return parse(text) if text else default
    except ValueError as error:
        raise type(error)(f"{variable_name(flag)}: {error}") from None


def _text(variables: Variables, flag: str) -> str:
    """Return the text of a flag's environment variable, or an empty string if it is not set."""
    return variable_value(flag, variables.get(variable_name(flag), ""))

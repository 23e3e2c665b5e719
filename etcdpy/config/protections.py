"""Refuses settings that ask for client certificates, if no port would demand them.

etcd starts after such a slip, and then serves everyone. It looks healthy, because the clients that have a
certificate get their answers too. Two things cause it: the setting is read but no port has TLS
(`check_ports`), or the setting is never read, for example beside a config file (`check_written`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.config.flags import FLAGS
from etcdpy.config.value_types import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.config.settings import Config

_PEER_NAMES = ("peer-cert-allowed-cn", "peer-cert-allowed-hostname")
# The flags that restrict who may connect, each with the flags that give the same protection.
PROTECTIONS = {
    "client-cert-auth": ("client-cert-auth", "trusted-ca-file"),
    "trusted-ca-file": ("trusted-ca-file",),
    "client-crl-file": ("client-crl-file",),
    "client-cert-allowed-hostname": ("client-cert-allowed-hostname",),
    "peer-client-cert-auth": ("peer-client-cert-auth", "peer-trusted-ca-file"),
    "peer-trusted-ca-file": ("peer-trusted-ca-file",),
    "peer-crl-file": ("peer-crl-file",),
    "peer-cert-allowed-cn": _PEER_NAMES,
    "peer-cert-allowed-hostname": _PEER_NAMES,
}


@dataclass(frozen=True, slots=True)
class Written:
    """A request for one of the `PROTECTIONS`, wherever the user wrote it.

    Attributes:
        flags: the flags that it can stand for. A key outside its block may be meant for either port.
        cause: the error message, for the case that none of these is in effect.
    """

    flags: tuple[str, ...]
    cause: str
    hint: str
    path: str = ""
    line: int = 0


def check_written(config: Config, requests: Iterable[Written]) -> None:
    """Raise ConfigError for a request that has not become a part of the settings."""
    for request in requests:
        if not any(_first_set(config, *PROTECTIONS[name]) for name in request.flags):
            error = ConfigError(request.cause, hint=request.hint, line=request.line)
            error.path = request.path
            raise error


def check_ports(config: Config) -> None:
    """Raise ConfigError if a setting asks for certificates that no URL of its port demands.

    A URL without TLS beside one with TLS is the user's choice.
    """
    clients = (*config.listen_client_urls, *config.listen_client_http_urls)
    has_tls = any(url.is_secure for url in clients)
    _check_client_port(config, has_tls=has_tls)
    # While a running cluster turns on TLS, each member serves its clients in both ways. It already has its
    # peer flags then, but its peer URL can change only after all members have theirs.
    is_turning_on_tls = has_tls and not all(url.is_secure for url in clients)
    _check_peer_port(config, is_turning_on_tls=is_turning_on_tls)


def _check_client_port(config: Config, *, has_tls: bool) -> None:
    filters = ("client-crl-file", "client-cert-allowed-hostname")
    _check_filters(config, filters, "client-cert-auth", "trusted-ca-file")
    # `--join` verifies the other members with this CA file, so the file alone may be meant only for that.
    authority = () if any(url.is_secure for url in config.join) else ("trusted-ca-file",)
    if not has_tls and (name := _first_set(config, "client-cert-auth", *filters, *authority)):
        raise ConfigError(
            f"--{name} asks for client certificates, but no client URL has TLS, so anyone could connect",
            hint=f"use https in --listen-client-urls, or remove --{name}",
        )


def _check_peer_port(config: Config, *, is_turning_on_tls: bool) -> None:
    filters = ("peer-crl-file", *_PEER_NAMES)
    has_tls = any(url.is_secure for url in config.listen_peer_urls)
    # A member needs --peer-trusted-ca-file to dial peers that have TLS, even if its own port has none.
    if not (has_tls or is_turning_on_tls) and (name := _first_set(config, "peer-client-cert-auth", *filters)):
        raise ConfigError(
            f"--{name} asks for peer certificates, but no peer URL has TLS, so anyone could act as a member",
            hint=f"use https in --listen-peer-urls, or leave out --{name} until you do",
        )
    _check_filters(config, filters, "peer-client-cert-auth", "peer-trusted-ca-file")


def _check_filters(config: Config, filters: tuple[str, ...], switch: str, authority: str) -> None:
    """Raise ConfigError if certificates are to be filtered on a port that asks for none."""
    if not _first_set(config, switch, authority) and (name := _first_set(config, *filters)):
        raise ConfigError(
            f"--{name} restricts certificates, but the port asks for none, so anyone could connect",
            hint=f"add --{authority}, or remove --{name}",
        )


def _first_set(config: Config, *names: str) -> str | None:
    return next((name for name in names if getattr(config, FLAGS[name].attribute)), None)

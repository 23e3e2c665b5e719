"""A client's connection settings (endpoints, TLS, user, timeouts) and the resulting gRPC options."""

import os
import re
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Final, TypedDict
from urllib.parse import quote, urlsplit
lazy import json
lazy from pathlib import Path

import grpc

from etcdpy.client.arguments import checked_interval, checked_timeout
from etcdpy.client.errors import NotSent
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.text_input import QUOTES, split_list
lazy from etcdpy.net.dialing import dial_blocking
lazy from etcdpy.net.tls.certificates import BadCertificate
lazy from etcdpy.net.tls.files import read_as_pem
lazy from etcdpy.net.tls.identity import alternative_names, common_name
lazy from etcdpy.net.web_proxy import WebProxy, has_proxy

type Option = tuple[str, int | str]
type Password = str | os.PathLike[str] | Callable[[], str]

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
DEFAULT_PORT: Final = 2379
# The ping timeout to use if `keepalive_timeout` is 0. Go's gRPC library has the same default.
_PING_TIMEOUT_S: Final = 20.0
_SECURE_SCHEMES: Final = frozenset({"https", "unixs"})
_SCHEMES: Final = _SECURE_SCHEMES | {"http", "unix"}
_HOST: Final = re.compile(r"[\w.:%~-]+")


class BadEndpoint(ValueError):
    """The text is not a valid endpoint."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """TLS settings. `ca`, `cert` and `key` each take either PEM bytes or a file path.

    If a file changes, it is reloaded within a second and used for new requests.

    Attributes:
        ca: the trusted CA certificates; None for the defaults of the gRPC library and the system.
        cert, key: the client certificate and its private key, for servers that require them.
        server_name: the name to expect in the server's certificate, if it differs from the endpoint's host.
        verify: False accepts any certificate. Use it only for tests and experiments: the client trusts
            whatever certificate it sees when it connects, so a man in the middle can present their own.
    """

    # `dataclass` evaluates annotations. Without the quotes, each command would import `pathlib`.
    ca: "bytes | str | Path | None" = None  # noqa: UP037
    cert: "bytes | str | Path | None" = None  # noqa: UP037
    key: "bytes | str | Path | None" = field(default=None, repr=False)  # noqa: UP037
    server_name: str | None = None
    verify: bool = True

    def __post_init__(self) -> None:
        if (self.cert is None) != (self.key is None):
            raise ValueError("a client certificate needs its key, and a key its certificate")

    def credentials(self, ca: bytes | None = None) -> grpc.ChannelCredentials:
        """Return credentials for one channel. If `ca` is given, it replaces the configured CA.

        If a file cannot be used, raises an OSError that explains the cause and how to fix it.
        """
        loaded = self.load()
        return grpc.ssl_channel_credentials(ca or loaded.ca, loaded.key, loaded.cert)

    def load(self) -> Tls:
        """Return a copy with the files read into PEM bytes. Raises the same errors as `credentials`."""
        given = (self.ca if self.verify else None, self.cert, self.key)
        ca, cert, key = read_as_pem(*(None if file == b"" else file for file in given))
        return replace(self, ca=ca, cert=cert, key=key)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All settings of a client. Times are in seconds.

    Attributes:
        endpoints: `host:port`, `http://…`, `https://…`, `unix:///path` or `unixs:///path`. The client tries
            them in order, and stays with the first working endpoint until it fails.
        user, password: for clusters with authentication. Set both or neither. The password is text, the
            `Path` of a file, or a plain function. The file or function is read again when a login fails.
        token: a token obtained elsewhere, used instead of user and password. The client cannot renew it.
        tls: used for `https` and `unixs`, and for endpoints without a scheme. A client with TLS accepts no
            `http` endpoint.
        timeout: the default timeout of a request, including its retries; None for no limit.
        dial_timeout: how long to wait for a connection to an endpoint before trying the next endpoint.
        keepalive_time: ping a connection that has been idle for this long. etcd rejects clients that ping
            more often than every 5 s.
        keepalive_timeout: close the connection if a ping gets no response within this time.
        keepalive_without_calls: also ping while no RPC is in progress.
        require_leader: move watches and lease renewals to another member if their member has no leader.
        max_message_bytes: the largest response to accept; -1 for no limit. For watches and views it limits
            each event, so a larger revision still arrives.
        max_request_bytes: the largest request to send; -1 for no limit.
        follow_members: read the member list at this interval, and add the members' client URLs to the
            endpoints. The configured endpoints are never removed. A URL is added only after it has responded
            with the same cluster id.
        proxy_from_env: connect through the proxy in `HTTPS_PROXY`, except to loopback and to the hosts in
            `NO_PROXY`.
    """

    endpoints: tuple[str, ...] = (DEFAULT_ENDPOINT,)
    user: str | None = None
    password: Password | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    tls: Tls | None = None
    timeout: float | None = 10.0
    dial_timeout: float = 2.0
    keepalive_time: float = 10.0
    keepalive_timeout: float = 5.0
    keepalive_without_calls: bool = False
    require_leader: bool = True
    max_message_bytes: int = -1
    max_request_bytes: int = -1
    follow_members: float | None = None
    proxy_from_env: bool = False

    def __post_init__(self) -> None:
        given: str | Iterable[str] = self.endpoints
        if not isinstance(given, tuple):  # otherwise each character of a string would become a host
            object.__setattr__(self, "endpoints", parse_endpoints(given))
        if not self.endpoints:
            raise BadEndpoint("a client needs an endpoint")
        if (self.user is None) != (self.password is None):
            raise ValueError("a user needs a password, and a password its user")
        endpoints = [Endpoint.parse(text) for text in self.endpoints]
        if self.proxy_from_env:
            WebProxy.from_environment()  # raises if the variable is invalid
        tls: object = self.tls
        if not isinstance(tls, Tls | None):
            raise TypeError(f"`tls` is a `Tls`, such as `Tls(ca='ca.pem')`, not {type(tls).__name__}")
        if tls is None and needs_tls(self) and not all(endpoint.scheme for endpoint in endpoints):
            object.__setattr__(self, "tls", Tls())  # as in etcd's client, `https://a,b` uses TLS for both
        object.__setattr__(self, "timeout", checked_timeout(self.timeout))
        checked_interval(self.dial_timeout, "dial_timeout")
        checked_interval(self.keepalive_time, "keepalive_time")
        checked_interval(self.keepalive_timeout or 0, "keepalive_timeout")
        interval: object = self.follow_members
        if interval is True or (interval is not None and checked_interval(interval, "follow_members") <= 0):
            raise ValueError(f"`follow_members` is a positive number of seconds, not {interval}")

    def channel_options(self, endpoint: Endpoint) -> list[Option]:
        """Return the options for a grpcio channel."""
        ping_timeout_ms = _milliseconds(self.keepalive_timeout or _PING_TIMEOUT_S)
        proxy = proxy_for(self, endpoint)
        options: list[Option] = [
            ("grpc.max_receive_message_length", -1),
            ("grpc.max_send_message_length", self.max_request_bytes),
            # A new client must not inherit the backoff of an earlier client that failed to connect.
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", int(proxy is not None)),
            # A service config from DNS could make grpcio retry writes. Without one, it retries only an RPC
            # that it has not sent, or that the server has declared unprocessed (RFC 9113, section 8.7).
            ("grpc.service_config_disable_resolution", 1),
            # Disable the statistics for grpcio's debugging service, which cost about 2 % of each RPC's time.
            ("grpc.enable_channelz", 0),
            # grpcio also uses this option as the connect timeout.
            ("grpc.min_reconnect_backoff_ms", _milliseconds(self.dial_timeout)),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.keepalive_time_ms", _milliseconds(self.keepalive_time)),
            ("grpc.keepalive_timeout_ms", ping_timeout_ms),
            # grpcio uses this option as the ping timeout, regardless of `keepalive_timeout_ms`.
            ("grpc.http2.ping_timeout_ms", ping_timeout_ms),
            ("grpc.keepalive_permit_without_calls", int(self.keepalive_without_calls)),
            ("grpc.http2.max_pings_without_data", 0),
        ]
        if proxy is not None:
            options.append(("grpc.http_proxy", proxy.url))
        if limits_responses(self):
            options.append(("grpc.service_config", _response_limits(self.max_message_bytes)))
        if endpoint.is_unix:
            options.append(("grpc.default_authority", "localhost"))
        if self.tls is not None and self.tls.server_name is not None:
            options.append(("grpc.ssl_target_name_override", self.tls.server_name))
        return options

    def connection(self, endpoint: Endpoint) -> tuple[list[Option], grpc.ChannelCredentials | None]:
        """Return the options and credentials for a channel. The credentials are None without TLS.

        Raises:
            OSError: a TLS file cannot be read.
            NotSent: with `verify=False`, the server cannot be reached.
        """
        options = self.channel_options(endpoint)
        if not endpoint.is_secure(self.tls):
            return options, None
        tls = self.tls or Tls()
        if tls.verify:
            return options, tls.credentials()
        try:
            shown = _fetch_certificate(self, endpoint)
        except OSError as error:
            raise NotSent(f"{endpoint.text}: {error}", grpc.StatusCode.UNAVAILABLE) from error
        named = [] if tls.server_name else [("grpc.ssl_target_name_override", _certificate_name(shown))]
        return [*options, *named], tls.credentials(shown.encode())


class SettingsArguments(TypedDict, total=False):
    """The attributes of `Settings` as keyword arguments, for type checkers."""

    endpoints: str | Iterable[str]
    user: str | None
    password: Password | None
    token: str | None
    tls: Tls | None
    timeout: float | None
    dial_timeout: float
    keepalive_time: float
    keepalive_timeout: float
    keepalive_without_calls: bool
    require_leader: bool
    max_message_bytes: int
    max_request_bytes: int
    follow_members: float | None
    proxy_from_env: bool


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A parsed endpoint. `text` is the original text."""

    text: str
    scheme: str
    host: str
    port: int
    path: str

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Parse an endpoint. Raises BadEndpoint."""
        shown = repr(hide_in_setting(text))
        scheme, rest = _split_scheme(text.strip())
        if text.strip().startswith(tuple(QUOTES)):
            raise BadEndpoint(f"{shown}: remove the quotes around the endpoint")
        if scheme and scheme not in _SCHEMES:
            raise BadEndpoint(f"{shown}: an endpoint's scheme is http, https, unix or unixs")
        if scheme in ("unix", "unixs"):
            if not rest:
                raise BadEndpoint(f"{shown} names no socket")
            return cls(text, scheme, "", 0, rest)
        if "@" in rest:
            raise BadEndpoint(f"{shown} is not of the form host:port; give user and password separately")
        try:
            parts = urlsplit(f"//{rest}")
            host = parts.hostname or ""
            port = parts.port
        except ValueError:
            host = ""
            port = None
        else:
            # As in etcd's client, an empty host means localhost, and the path of a URL is ignored.
            host = "localhost" if port is not None and not host else host
            host = "" if not scheme and (parts.path.strip("/") or parts.query) else host
        if not _HOST.fullmatch(host):
            raise BadEndpoint(
                f"{shown} is not of the form host:port, such as 10.0.0.1:2379 or https://[::1]:2379, "
                "with commas between endpoints"
            )
        return cls(text, scheme, host, DEFAULT_PORT if port is None else port, "")

    @property
    def is_unix(self) -> bool:
        """Whether the endpoint is a Unix socket."""
        return self.scheme in ("unix", "unixs")

    def is_secure(self, tls: Tls | None) -> bool:
        """Return whether connections to the endpoint use TLS."""
        return self.scheme in _SECURE_SCHEMES or (not self.scheme and tls is not None)

    def is_plain(self, tls: Tls | None) -> bool:
        """Return whether connections to the endpoint use TCP without TLS."""
        return not self.is_unix and not self.is_secure(tls)

    @property
    def target(self) -> str:
        """The endpoint in the syntax of the gRPC library."""
        if self.is_unix:
            # The library would encode the path as UTF-8, whatever the system's encoding of file names is.
            return f"unix:{quote(os.fsencode(self.path), safe='/:@%')}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def needs_tls(settings: Settings) -> bool:
    """Return whether the client must not fail over to plain TCP. As in etcd, the first endpoint decides."""
    endpoints = [Endpoint.parse(text) for text in settings.endpoints]
    has_tls = any(endpoint.is_secure(settings.tls) for endpoint in endpoints)
    return has_tls and not endpoints[0].is_plain(settings.tls)


def check_not_plain(settings: Settings, endpoints: Iterable[str]) -> None:
    """Raise BadEndpoint if the settings ask for TLS, but one of these endpoints would not use it."""
    if settings.tls is None and not any(Endpoint.parse(text).is_secure(None) for text in settings.endpoints):
        return
    for text in endpoints:
        if Endpoint.parse(text).is_plain(settings.tls):
            raise BadEndpoint(
                f"{text!r} has no TLS, but this client asks for it; use https:// for all endpoints, or "
                "remove the TLS settings and the https endpoints"
            )


def proxy_for(settings: Settings, endpoint: Endpoint) -> WebProxy | None:
    """Return the proxy through which an endpoint is reached, if any. Raises BadProxy."""
    is_used = settings.proxy_from_env and has_proxy(endpoint.host, endpoint.port)
    return WebProxy.from_environment() if is_used else None


def _fetch_certificate(settings: Settings, endpoint: Endpoint) -> str:
    """Return a server's certificate as PEM, without verifying it. Raises OSError."""
    proxy = proxy_for(settings, endpoint)
    connect = dial_blocking if proxy is None else proxy.connect
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        connect(endpoint.host, endpoint.port, settings.dial_timeout) as plain,
        context.wrap_socket(plain, server_hostname=endpoint.host) as connection,
    ):
        return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")


def limits_responses(settings: Settings) -> bool:
    """Return whether the settings allow smaller responses than protobuf does."""
    return 0 <= settings.max_message_bytes < 2**31 - 1


def _response_limits(bytes_max: int) -> str:
    """Return a gRPC service config that limits the responses of all services except Watch.

    The readers of watches apply the limit themselves. `watch.stream` explains why.
    """
    limited = {"name": [{}], "maxResponseMessageBytes": int(bytes_max)}
    return json.dumps({"methodConfig": [limited, {"name": [{"service": "etcdserverpb.Watch"}]}]})


def parse_endpoints(text: str | Iterable[str]) -> tuple[str, ...]:
    """Return the endpoints from a comma-separated string or from a sequence of strings."""
    if isinstance(text, str):
        return split_list(text)
    return tuple(endpoint for word in text if (endpoint := word.strip()))


def _split_scheme(text: str) -> tuple[str, str]:
    """Split off the scheme, if any, and lowercase it. `unix:2379` counts as a host and a port."""
    found = re.fullmatch(r"(.*?)://(.*)", text) or re.fullmatch(r"(unixs?):(?!\d+$)(.*)", text)
    return ("", text) if found is None else (found[1].lower(), found[2])


def _certificate_name(certificate: str) -> str:
    """Return a host name or address for which this certificate is valid."""
    shown = ssl.PEM_cert_to_DER_cert(certificate)
    try:
        hosts, addresses = alternative_names(shown)
        return next(iter(hosts + addresses), "") or common_name(shown)
    except BadCertificate:
        return ""


def _milliseconds(seconds: float) -> int:
    return max(int(seconds * 1000), 1)

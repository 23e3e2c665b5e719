"""Access rules for HTTP on the client port: host whitelist, CORS headers and client certificates.

Without TLS, the Host header must be in the whitelist. This prevents DNS rebinding, in which another site
makes its own name resolve to this server's address (CVE-2018-5702). The gateway ignores the common name in
client certificates, so it rejects certificates that have one while auth is enabled.

A member on loopback trusts local programs, but not web pages that run in a local browser. Requests from web
pages are recognized by their Origin header, and are rejected unless the origin is local or allowed by a flag.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from etcdpy.api.rpc.http.gateway import OLD_PREFIX, PREFIX
from etcdpy.net.http1.responses import error_response
from etcdpy.net.tls.presented import presented_name
from etcdpy.state.cluster.urls import is_loopback

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.member_view import RoutedMember
    from etcdpy.config.settings import Config
    from etcdpy.net.http1.messages import Request, Response

WILDCARD = "*"
_GATEWAYS = (PREFIX, OLD_PREFIX)
_CORS = {
    "Access-Control-Allow-Methods": "POST, GET, OPTIONS, PUT, DELETE",
    "Access-Control-Allow-Headers": "accept, content-type, authorization",
}
_UNKNOWN_HOST = """
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {}

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).
"""
_COMMON_NAME_IGNORED = (
    "CommonName of client sending a request against gateway will be ignored and not used as expected"
)
_FOREIGN_PAGE = "web pages from {} may not use this server; --cors={} allows it"
_DEFAULT_PORTS = {"http": 80, "https": 443}


class HttpAccess:
    """Access rules of one client port."""

    def __init__(self, config: Config, member: RoutedMember) -> None:
        self._member = member
        self._hosts = frozenset(config.host_whitelist)
        self._origins = frozenset(config.cors)
        self._trusted_pages = (self._origins if config.is_set("cors") else frozenset()) | (
            self._hosts if config.is_set("host-whitelist") else frozenset()
        )
        self._checks_common_names = config.client_cert_auth and config.enable_grpc_gateway

    def check(self, request: Request) -> Response | None:
        """Return the error response for a request that is not allowed, otherwise None."""
        origin = request.headers.get("origin")
        if origin is not None and is_loopback(request.remote):
            error = self.check_page(request, origin)
            if error is not None:
                return error
        if not request.is_secure:
            host = host_name(request.host)
            if self._hosts and WILDCARD not in self._hosts and host not in self._hosts:
                return error_response(421, _UNKNOWN_HOST.format(_quoted(host)))
        elif (
            self._checks_common_names
            and request.path.startswith(_GATEWAYS)
            and self._member.state.auth.is_enabled
            and presented_name(request.transport)
        ):
            return error_response(400, _COMMON_NAME_IGNORED)
        return None

    def check_page(self, request: Request, origin: str) -> Response | None:
        """Return a 403 response if `origin` is another site that no flag allows, otherwise None."""
        host, full_origin = _parse_origin(origin)
        if (
            is_loopback(host)
            or not self._trusted_pages.isdisjoint((WILDCARD, full_origin, host))
            # A same-origin HTTPS request is safe: our certificate proves that the host name is ours.
            or (request.is_secure and origin == f"https://{request.host}")
        ):
            return None
        return error_response(403, _FOREIGN_PAGE.format(origin, full_origin))

    def headers(self, request: Request) -> dict[str, str]:
        """Return the CORS headers of the response."""
        if WILDCARD in self._origins:
            return {"Access-Control-Allow-Origin": WILDCARD, **_CORS}
        origin = request.headers.get("origin")
        if origin is not None and _parse_origin(origin)[1] in self._origins:
            return {"Access-Control-Allow-Origin": origin, **_CORS}
        return {}


def host_name(host: str) -> str:
    """Strip the port from a Host header. For an IPv6 address with a port, also strip the brackets."""
    name, colon, _ = host.rpartition(":")
    if not colon:
        return host
    if name.startswith("[") and name.endswith("]"):
        return name[1:-1]
    return host if ":" in name or "[" in name or "]" in name else name


def _parse_origin(origin: str) -> tuple[str, str]:
    """Return the host name of an Origin header, and the origin in `--cors` form, which includes the port.

    Pages without a host, such as local files, have the origin "null". Only `--cors=*` allows them.
    """
    try:
        url = urlsplit(origin)
        port = url.port or _DEFAULT_PORTS[url.scheme]
    except (ValueError, KeyError):
        return "", WILDCARD
    host = url.hostname or ""
    return host, f"{url.scheme}://{f'[{host}]' if ':' in host else host}:{port}"


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'

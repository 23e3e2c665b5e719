"""Decides which web pages may use a port.

A browser lets any page send a POST or open a WebSocket to any address that the browser can reach. It names
the page in the Origin header. Programs usually send no Origin, but some WebSocket libraries send the address
that they connect to, as the server's own pages do.

An Origin that equals the Host header is not enough. With DNS rebinding, another site makes its own name
resolve to this server's address (CVE-2018-5702). So the host must also be one that no other site can own.
"""

from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.http1.responses import error_response
from etcdpy.state.cluster.urls import is_loopback
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.messages import Request, Response

WILDCARD: Final = "*"
_DEFAULT_PORTS: Final = {"http": 80, "https": 443, "ws": 80, "wss": 443}
# Only the v2 API returns keys in response to a plain GET.
_READABLE_BY_GET: Final = "/v2/keys"


class PageOrigin(NamedTuple):
    """The scheme, the host in lower case, and the port of a web page."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{join_host_port(self.host, self.port)}"


class WebPages:
    """The web pages that may use the ports of one member or proxy."""

    def __init__(self, config: Config) -> None:
        # Both flags default to `*`, as in etcd. That value allows all pages only if the user has chosen it.
        flags = {"cors": config.cors, "host-whitelist": config.host_whitelist}
        self._allows_all = any(WILDCARD in values and config.is_set(name) for name, values in flags.items())
        self._origins = frozenset(filter(None, map(parse_origin, config.cors)))
        self._hosts = frozenset(host.lower() for host in config.host_whitelist) - {WILDCARD}
        advertised = (*config.advertise_client_urls, *config.initial_advertise_peer_urls)
        self._own_names = frozenset(url.host.lower() for url in advertised) | {
            origin.host for origin in self._origins
        }

    def check(self, request: Request) -> Response | None:
        """Return a 403 response if the request comes from a page that is not allowed, otherwise None."""
        origin = request.headers.get("origin")
        if origin is not None:
            return None if _is_console_script(request) else self._check_origin(request, origin)
        if request.path.startswith(_READABLE_BY_GET) and request.is_from_browser:
            return self.check_name(request)
        return None

    def check_name(self, request: Request) -> Response | None:
        """Return a 403 response if the Host header may name another site, otherwise None.

        A page's GET to its own origin has no Origin header, so only the name reveals DNS rebinding.
        """
        return self._check_origin(request, _requested_origin(request))

    def is_listed(self, origin: str) -> bool:
        """Return whether `--cors` names this origin."""
        return parse_origin(origin) in self._origins

    def _check_origin(self, request: Request, text: str) -> Response | None:
        # Some WebSocket clients send only the address. A browser's only origin without a scheme is "null".
        origin = parse_origin(text if text == "null" or "://" in text else f"http://{text}")
        if self._allows_all or (origin is not None and self._is_allowed(request, origin)):
            return None
        remedy = f"--cors={origin or WILDCARD} allows it"
        return error_response(403, f"web pages from {text} may not use this server; {remedy}")

    def _is_allowed(self, request: Request, origin: PageOrigin) -> bool:
        if is_loopback(origin.host) or origin in self._origins or origin.host in self._hosts:
            return True
        # The scheme is not compared, because some WebSocket libraries write `http` even over TLS.
        requested = parse_origin(_requested_origin(request))
        if requested is None or (requested.host, requested.port) != (origin.host, origin.port):
            return False
        # Over TLS, our certificate proves that the name is ours. A site's name always has a dot.
        host = origin.host
        return request.is_secure or "." not in host or _is_ip_address(host) or host in self._own_names


def parse_origin(text: str) -> PageOrigin | None:
    """Parse an Origin header. Return None if it has no host, such as "null" for a local file."""
    try:
        url = urlsplit(text)
        port = url.port or _DEFAULT_PORTS[url.scheme]
    except ValueError, KeyError:
        return None
    return PageOrigin(url.scheme, url.hostname, port) if url.hostname else None


def _is_console_script(request: Request) -> bool:
    """Browsers request scripts with an Origin. A refused console needs its scripts to show the reason."""
    return request.method == "GET" and request.path.startswith("/console/") and request.path.endswith(".js")


def _requested_origin(request: Request) -> str:
    return f"{'https' if request.is_secure else 'http'}://{request.host}"


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True

"""Access rules for HTTP on the client port: host whitelist, CORS headers and client certificates.

Without TLS, the Host header must be in the whitelist. This prevents DNS rebinding, in which another site
makes its own name resolve to this server's address (CVE-2018-5702). The gateway ignores the common name in
client certificates, so it rejects certificates that have one while auth is enabled.
"""

from etcdpy.api.rpc.http.gateway import OLD_PREFIX, PREFIX
from etcdpy.api.rpc.http.web_pages import WILDCARD, WebPages
from etcdpy.net.http1.responses import error_response
from etcdpy.net.tls.presented import presented_name
lazy from etcdpy.api.rpc.grpc.member_view import RoutedMember
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.messages import Request, Response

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


class HttpAccess:
    """Access rules of one client port."""

    def __init__(self, config: Config, member: RoutedMember) -> None:
        self._member = member
        self._hosts = frozenset(config.host_whitelist)
        self._checks_hosts = bool(self._hosts) and WILDCARD not in self._hosts
        self._pages = WebPages(config)
        self._shares_with_all = WILDCARD in config.cors
        self._checks_common_names = config.client_cert_auth and config.enable_grpc_gateway

    def check(self, request: Request) -> Response | None:
        """Return the error response for a request that is not allowed, otherwise None."""
        if not request.is_secure:
            if self._checks_hosts and (host := host_name(request.host)) not in self._hosts:
                return error_response(421, _UNKNOWN_HOST.format(_quoted(host)))
        elif (
            self._checks_common_names
            and request.path.startswith(_GATEWAYS)
            and self._member.state.auth.is_enabled
            and presented_name(request.transport)
        ):
            return error_response(400, _COMMON_NAME_IGNORED)
        return None

    def headers(self, request: Request) -> dict[str, str]:
        """Return the CORS headers of the response."""
        origin = request.headers.get("origin")
        if origin is None and "accept-language" in request.headers:
            # Any page can make a browser send a GET without an Origin. With CORS headers on the response, the
            # page could then read it from the browser's cache.
            return {}
        if self._shares_with_all:
            return {"Access-Control-Allow-Origin": WILDCARD, **_CORS}
        if origin is not None and self._pages.is_listed(origin):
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


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'

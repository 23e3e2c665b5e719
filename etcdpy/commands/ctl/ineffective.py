"""Warnings about connection flags and variables that have no effect. etcdctl ignores them silently."""

from collections.abc import Iterator

from etcdpy.client.settings import Endpoint, Settings, proxy_for
from etcdpy.commands.ctl.log_lines import log_line
lazy from etcdpy.net.web_proxy import has_proxy
lazy from etcdpy.operations.invocation.options import Options


def find_ineffective(options: Options, settings: Settings) -> Iterator[str]:
    """Yield a warning for each global flag that the client does not use."""
    endpoints = [Endpoint.parse(text) for text in settings.endpoints]
    if options.text("user") and settings.token:
        yield "--user has no effect together with --auth-jwt-token"
    if options.text("discovery-srv-name") and not options.text("discovery-srv"):
        yield "--discovery-srv-name has no effect without --discovery-srv"
    if "endpoints" in options.given and settings.endpoints != options.texts("endpoints"):
        yield "--endpoints has no effect together with --discovery-srv"
    if settings.tls is not None and not any(endpoint.is_secure(settings.tls) for endpoint in endpoints):
        yield "the TLS settings have no effect on endpoints with the scheme http or unix"
    if settings.proxy_from_env and not any(proxy_for(settings, endpoint) for endpoint in endpoints):
        yield "--proxy-from-env has no effect without HTTPS_PROXY, on loopback, or on hosts in NO_PROXY"


def warn_of_unused_proxy(settings: Settings) -> None:
    """Name the flag for `HTTPS_PROXY`, if etcdctl would have used it. Call this after a failure."""
    endpoints = map(Endpoint.parse, settings.endpoints)
    if not settings.proxy_from_env and any(has_proxy(endpoint.host, endpoint.port) for endpoint in endpoints):
        log_line("warn", "HTTPS_PROXY has no effect without --proxy-from-env")

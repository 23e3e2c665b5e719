"""Decides which advertised URLs may be called with a token. `etcdpyctl top` follows the same rules."""

from collections.abc import Sequence
from typing import Final

from etcdpy.client.settings import Endpoint
from etcdpy.state.cluster.urls import is_loopback
lazy from etcdpy.client.settings import Tls

WITHHELD: Final = "its URL is less protected than the given endpoints, so the login was not sent there"


def full_url(endpoint: Endpoint, tls: Tls | None) -> str:
    """Return an endpoint's URL. For TCP, the scheme is `https` if connections use TLS, otherwise `http`."""
    if endpoint.is_unix:
        return f"{endpoint.scheme}://{endpoint.path}"
    return f"{'https' if endpoint.is_secure(tls) else 'http'}://{endpoint.target}"


def may_receive_token(url: str, given_urls: Sequence[str]) -> bool:
    """Return whether an advertised URL protects a token as well as some endpoint that the user gave.

    A token is as good as a login. A user who gave only TLS or local endpoints does not expect it to cross the
    network in plain text.
    """
    if url.startswith(("https:", "unixs:")):
        return True
    plain = [given_url for given_url in given_urls if not given_url.startswith(("https:", "unixs:"))]
    return any(is_local(given_url) == is_local(url) for given_url in plain)


def is_local(url: str) -> bool:
    """Return whether a valid URL is a loopback address, a wildcard address or a Unix socket."""
    endpoint = Endpoint.parse(url)
    return endpoint.is_unix or is_loopback(endpoint.host) or endpoint.host in ("0.0.0.0", "::")

"""Member URLs: parsing with etcd's rules and error messages, `--initial-cluster`, and comparison.

A URL consists of a scheme and an address: `http://host:port`, `unix:///path`, or their TLS variants. The
errors for common mistakes (no scheme, no port, a non-numeric port, a path) match those of Go's URL parser,
which etcd operators are used to. URL lists are sorted, because member ids are derived from them. This module
does not use DNS: functions that compare addresses take a resolver as an argument.
"""

import ipaddress
from collections.abc import Callable, Iterable, Mapping, Sequence

from etcdpy.foundation.redaction import HIDDEN, hide_in_setting

HTTP_SCHEMES = ("http", "https")
UNIX_SCHEMES = ("unix", "unixs")
SECURE_SCHEMES = ("https", "unixs")


class BadUrl(ValueError):
    """A URL or URL list is invalid. The messages match etcd's."""


class Url(str):
    """A validated URL, usable as a string.

    `host` is the name or IP address without brackets. For a unix socket it is the path, and `port` is 0.
    """

    __slots__ = ()

    @classmethod
    def parse(cls, given: str) -> Url:
        given = given.strip()
        scheme, authority, path = split_url(given)
        if scheme in UNIX_SCHEMES:
            return cls(f"{scheme}://{authority}{path}")
        if scheme not in HTTP_SCHEMES:
            raise BadUrl(f"URL scheme must be http, https, unix, or unixs: {hide_in_setting(given)}")
        try:
            split_host_port(authority)
        except ValueError:
            raise BadUrl(
                f'URL address does not have the form "host:port": {hide_in_setting(given)}'
            ) from None
        if path:
            raise BadUrl(f"URL must not contain a path: {hide_in_setting(given)}")
        return cls(f"{scheme}://{authority}")

    @property
    def scheme(self) -> str:
        return self.partition("://")[0]

    @property
    def address(self) -> str:
        """The part after the scheme: `host:port`, or the path of the socket."""
        return self.partition("://")[2]

    @property
    def host(self) -> str:
        return self.address if self.is_unix else split_host_port(self.address)[0]

    @property
    def port(self) -> int:
        return 0 if self.is_unix else int(split_host_port(self.address)[1] or 0)

    @property
    def is_secure(self) -> bool:
        return self.scheme in SECURE_SCHEMES

    @property
    def is_unix(self) -> bool:
        return self.scheme in UNIX_SCHEMES

    @property
    def is_local(self) -> bool:
        """Whether only programs on this machine can connect."""
        return self.is_unix or is_loopback(self.host)


def parse_urls(texts: Iterable[str]) -> tuple[Url, ...]:
    """Parse and sort URLs, keeping duplicates like etcd. Raises BadUrl for a bad URL or an empty list."""
    urls = sorted(map(Url.parse, texts))
    if not urls:
        raise BadUrl("no valid URLs given")
    return tuple(urls)


def valid_urls(texts: Iterable[str]) -> list[Url]:
    """Parse URLs that another member has reported, and leave out the invalid ones."""
    urls = []
    for text in texts:
        try:
            urls.append(Url.parse(text))
        except BadUrl:
            continue
    return urls


def split_url(given: str) -> tuple[str, str, str]:
    """Split a URL like Go's parser into scheme (in lower case), authority and the rest."""
    colon = given.find(":")
    slash = given.find("/")
    head = given[:colon] if colon >= 0 else ""
    if colon < 0 or (0 <= slash < colon) or not is_scheme(head):
        if colon == 0:
            raise BadUrl(f'parse "{hide_in_setting(given)}": missing protocol scheme')
        if colon > 0 and (slash < 0 or colon < slash):
            raise BadUrl(f'parse "{hide_in_setting(given)}": first path segment in URL cannot contain colon')
        return "", "", given
    rest = given[colon + 1 :]
    if not rest.startswith("//"):
        return head.lower(), "", rest
    rest = rest[2:]
    end = min((place for mark in "/?#" if (place := rest.find(mark)) >= 0), default=len(rest))
    authority = rest[:end]
    check_authority(given, authority)
    return head.lower(), authority.rpartition("@")[2], rest[end:]


def is_scheme(text: str) -> bool:
    return (
        text[:1].isalpha() and text.isascii() and all(letter.isalnum() or letter in "+-." for letter in text)
    )


def check_authority(given: str, authority: str) -> None:
    """Raise the same errors as Go's parser for an invalid port or invalid host name characters."""
    host = authority.rpartition("@")[2]
    if host.startswith("["):
        end = host.rfind("]")
        if end < 0:
            raise BadUrl(f"parse \"{hide_in_setting(given)}\": missing ']' in host")
        tail = host[end + 1 :]
    else:
        colon = host.find(":")
        tail = host[colon:] if colon >= 0 else ""
    if tail and not (tail[0] == ":" and (tail[1:] == "" or (tail[1:].isascii() and tail[1:].isdigit()))):
        if given.count("@") > authority.count("@"):  # a slash in a password cut the authority short
            tail = HIDDEN
        raise BadUrl(f'parse "{hide_in_setting(given)}": invalid port "{tail}" after host')
    for letter in host:
        if letter in ' "<>\\^`{|}' or ord(letter) < 0x20 or ord(letter) == 0x7F:
            raise BadUrl(f'parse "{hide_in_setting(given)}": invalid character "{letter}" in host name')


def is_loopback(host: str) -> bool:
    """Return whether a host name or IP address always refers to the local machine."""
    if host == "localhost" or host.endswith(".localhost"):
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def split_host_port(address: str) -> tuple[str, str]:
    """Split `host:port` or `[host]:port`. Raises ValueError for any other form."""
    if address.startswith("["):
        host, bracket, port = address[1:].partition("]")
        if not bracket or not port.startswith(":"):
            raise ValueError(address)
        return host, port[1:]
    host, colon, port = address.rpartition(":")
    if not colon or ":" in host:
        raise ValueError(address)
    return host, port


def check_bind_urls(urls: Iterable[Url]) -> None:
    """Check that listen URLs use an IP address or `localhost`. Other names could resolve elsewhere."""
    for url in urls:
        if not url.is_unix and url.host != "localhost" and not is_ip(url.host):
            raise BadUrl(f"expected IP in URL for binding ({url})")


def check_host_urls(urls: Iterable[Url]) -> None:
    """Check that advertised URLs have a host."""
    for url in urls:
        if not url.host:
            raise BadUrl(f"unexpected empty host ({url})")


def is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    # IPv6 zones have no meaning on another machine, and Go's ParseIP refuses them.
    return "%" not in host


def parse_initial_cluster(text: str) -> dict[str, tuple[Url, ...]]:
    """Parse `name=url,name=url` into each name's sorted URLs. A name may appear more than once."""
    urls_by_name: dict[str, list[str]] = {}
    for part in text.split(","):
        if part:
            name, _, url = part.partition("=")
            urls_by_name.setdefault(name, []).append(url)
    return {name: tuple(sorted(Url.parse(url) for url in urls)) for name, urls in urls_by_name.items()}


def format_initial_cluster(urls_by_name: Mapping[str, Sequence[str]]) -> str:
    """Return the value of `--initial-cluster`, sorted."""
    return ",".join(sorted(f"{name}={url}" for name, urls in urls_by_name.items() for url in urls))


def url_difference(
    left: Sequence[str], right: Sequence[str], resolve: Callable[[str], str] | None = None
) -> str | None:
    """Return why two URL lists differ, or None if they refer to the same addresses.

    Args:
        resolve: replaces a URL's host name (except `localhost`) with its IP address, or raises OSError. It is
            called only if the lists differ as strings.
    """
    left = sorted(left)
    right = sorted(right)
    if len(left) != len(right):
        return f"len({quote_list(left)}) != len({quote_list(right)})"
    if left == right:
        return None
    if resolve is None:
        resolve = str
    try:
        resolved_left = sorted(resolve(url) for url in left)
        resolved_right = sorted(resolve(url) for url in right)
    except OSError as error:
        return f"failed to resolve {error}"
    for left_url, right_url in zip(resolved_left, resolved_right, strict=True):
        if left_url != right_url:
            return f'resolved urls: "{left_url}" != "{right_url}"'
    return None


def quote_list(texts: Iterable[str]) -> str:
    return "[" + " ".join(f'"{text}"' for text in texts) + "]"

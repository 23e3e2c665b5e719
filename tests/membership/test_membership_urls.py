"""Parsing and comparing the URLs of members."""

import pytest

from etcdpy.state.cluster.urls import (
    BadUrl,
    Url,
    check_bind_urls,
    check_host_urls,
    parse_initial_cluster,
    parse_urls,
    split_host_port,
    split_url,
    url_difference,
    valid_urls,
)

SCHEME, FORM, PATH = "URL scheme must be", 'does not have the form "host:port"', "must not contain a path"
COLON = "first path segment in URL cannot contain colon"


@pytest.mark.parametrize(
    ("text", "url", "host", "port", "is_local"),
    [
        (" HTTP://a:1\n", "http://a:1", "a", 1, False),
        ("http://user:p@ss@a:1", "http://a:1", "a", 1, False),
        ("https://[::1]:23", "https://[::1]:23", "::1", 23, True),
        ("http://localhost:", "http://localhost:", "localhost", 0, True),
        ("http://a.localhost:1", "http://a.localhost:1", "a.localhost", 1, True),
        ("http://notlocalhost:1", "http://notlocalhost:1", "notlocalhost", 1, False),
        ("http://127.0.0.9:1", "http://127.0.0.9:1", "127.0.0.9", 1, True),
        ("http://0.0.0.0:1", "http://0.0.0.0:1", "0.0.0.0", 1, False),
        ("unix:a/b", "unix://a/b", "a/b", 0, True),
        ("unixs:///a b", "unixs:///a b", "/a b", 0, True),
    ],
)
def test_valid_urls(text: str, url: str, host: str, port: int, is_local: bool) -> None:
    parsed = Url.parse(text)
    assert (parsed, parsed.host, parsed.port, parsed.is_local) == (url, host, port, is_local)
    assert parsed.is_secure == ("s://" in url)


@pytest.mark.parametrize(
    ("reason", "texts"),
    [
        (SCHEME, ["", "http", "a:1", "a+b://c:1", "a1://c:1", "/a:1", "a/b:1"]),
        ("missing protocol scheme", [":1", "://a:1"]),
        (COLON, ["1:1", "10.0.0.1:1/a", "a_b://c:1", "é://a:1"]),
        (FORM, ["http://a", "http://[::1]", "http:a:1"]),
        (PATH, ["http://a:1/", "http://a:1?b/", "http://a:1#b"]),
        ("missing ']' in host", ["http://[::1:1"]),
        ('invalid port ":x1?"', ["http://a:x", "http://:x", "http://a:x1", "http://u@a:x", "http://[::1]:x"]),
        ("invalid port", ["http://a:²", "http://a:1:2", "http://[::1]12"]),
        ("invalid character", ["http://a b:1", "http://a|b:1", "http://a\x1f:1", "http://a\x7f:1"]),
    ],
)
def test_invalid_urls(reason: str, texts: list[str]) -> None:
    for text in texts:
        with pytest.raises(BadUrl, match=reason):
            Url.parse(text)
    assert valid_urls([*texts, "http://a:1"]) == ["http://a:1"]


def test_a_password_with_a_slash_is_not_shown_as_the_port() -> None:
    with pytest.raises(BadUrl, match="invalid port") as caught:
        Url.parse("http://user:secret/x@a:1")
    assert "secret" not in str(caught.value)


def test_text_without_a_scheme_is_a_path() -> None:
    for text in ("a/b", "a/b:1", "//a"):
        assert split_url(text) == ("", "", text)


@pytest.mark.parametrize("address", ["a", "::1", "[::1", "[::1]1"])
def test_an_address_needs_one_port(address: str) -> None:
    with pytest.raises(ValueError, match=r"a|::1"):
        split_host_port(address)


def test_only_addresses_can_be_bound_and_only_hosts_advertised() -> None:
    urls = parse_urls(["unix://a", "http://localhost:1", "http://[::]:1"])
    check_bind_urls(urls)
    check_host_urls(urls)
    for check, url in [
        (check_bind_urls, "http://a:1"),
        (check_bind_urls, "http://[fe80::1%a]:1"),
        (check_host_urls, "http://:1"),
    ]:
        with pytest.raises(BadUrl):
            check([*urls, Url.parse(url)])


def test_the_urls_of_a_name_are_collected_and_sorted() -> None:
    assert parse_initial_cluster("a=http://b:1,,a=http://a:1,") == {"a": ("http://a:1", "http://b:1")}


def test_equal_urls_are_not_resolved() -> None:
    def fail(url: str) -> str:
        raise OSError(url)

    assert url_difference(["b", "a"], ["a", "b"], fail) is None
    assert url_difference(["a"], ["b"], fail) == "failed to resolve a"

"""`apply --format=traefik`. The release's tests compare the file and etcd providers of real Traefik."""

import json
import re
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from etcdpy.foundation.text_input import FileError
from etcdpy.testing.ports import free_ports
from etcdpy.tools.files.key_file import parse_key_file
from tests.support.programs import clean_environment, conda_program
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

ROUTES = Path(__file__).with_name("traefik_routes.yaml").read_text()
# More than a hundred items need names of a third length.
PREFIXES = [f"/p{number}" for number in range(120)]
TOML_ROUTES = f"""
[http.routers.secret]
rule = "Path(`/secret`)"
service = "back"
entryPoints = ["web"]
priority = 1_000
middlewares = ["zip", "strip"]
[http.routers.secret.tls]

[http.middlewares]
zip.compress = {{}}
strip.stripPrefix.prefixes = {json.dumps(PREFIXES)}
head.headers.customResponseHeaders = {{ X-Float = 1.10, X-Flag = true, X-Hex = 0xff }}

[[http.services.back.loadBalancer.servers]]
url = "http://127.0.0.1:1"
"""
JSON_ROUTES = """{"http": {
"routers": {"secret": {"rule": "Path(`/`)", "service": "back", "entryPoints": ["web"],
    "tls": {}, "priority": null}},
"middlewares": {"zip": {"compress": {}}},
"services": {"back": {"loadBalancer": {"servers": [{"url": "http://127.0.0.1:1"}]}}}}}"""


def read(text):
    return parse_key_file(text.encode(), "traefik", "yaml")


def test_an_empty_map_is_a_switch_and_null_is_not():
    file = read(ROUTES)
    tls = {name.split(b"/", 2)[2]: value for name, value in file.values.items() if name.endswith(b"/tls")}
    assert tls == {b"secret/tls": b"true", b"no-resolver/tls": b"true", b"proxied/tls": b"true"}
    assert file.values[b"http/routers/no-domains/tls/domains"] == b""
    assert file.values[b"http/middlewares/zip/compress"] == b"true"
    assert file.values[b"http/middlewares/nested/plugin/example/options"] == b""
    (warning,) = file.warnings
    assert '"x-router"' in warning
    assert '"http/routers/plain/tls"' in warning


def test_items_sort_as_text_and_keep_their_names_when_a_list_grows():
    def values(count):
        return read(f"http:\n  routers:\n    a:\n      middlewares: {list(range(count))}").values

    longest = values(1100)
    assert [int(longest[name]) for name in sorted(longest)] == list(range(1100))
    assert values(10).items() <= values(11).items() <= longest.items()


def test_numbers_are_spelled_as_the_file_provider_spells_them():
    typed = "[1_000, 010, 0x10, 1e2, 1.10, '1.10', TRUE, yes, 1.2.3, 10s, 0]"
    values = read(f"http:\n  a:\n    b: {typed}").values
    assert b" ".join(values.values()) == b"1000 8 16 100 1.100000 1.10 true yes 1.2.3 10s 0"


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("middlewares: {}", 'give no key.*"http/middlewares"'),
        ("services: {a: {mirroring: {service: b@file}}}", "remove @file.*a/mirroring/service"),
        ("middlewares: {a: {plugin: {b: {c: [d, e]}}}}", 'one text with commas: "http/.*/b/c"$'),
    ],
)
def test_warnings(text, warning):
    (found,) = read(f"http:\n  routers: {{a: {{rule: b}}}}\n  {text}").warnings
    assert re.search(warning, found)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("routers: {a: {rule: '{{ env `secret` }}'}}", "replace the template"),
        ("routers: {404: {rule: secret}}", '"http/routers/404" .*a number'),
        ("routers: {a/b: {rule: secret}}", "contain /"),
        ("routers: {app: {rule: secret}, App: {rule: secret}}", "only in case"),
        ("routers: {a: {middlewares: ['secret,b']}}", "at its comma"),
        ("routers: {a: {middlewares: [secret, null]}}", "null or a list"),
        ("routers: {a: {middlewares: [[secret]]}}", "null or a list"),
        ("routers: {a: {entryPoints: ['']}}", "cannot be empty"),
        ("middlewares: {a: {headers: {}}}", '"http/middlewares/a/headers" .*cannot be empty'),
        ("services: {a: {failover: {healthCheck: {}}}}", "cannot be empty"),
        ("services: {a: {loadBalancer: {servers: [{}]}}}", "cannot be empty"),
    ],
)
def test_what_has_no_equivalent_is_refused(text, error):
    with pytest.raises(FileError, match=f"^line 2: .*{error}") as raised:
        read(f"http:\n  {text}")
    assert "secret" not in str(raised.value)


def test_static_configuration_is_refused():
    with pytest.raises(FileError, match="dynamic configuration"):
        read("entryPoints:\n  web: {address: ':80'}")


@contextmanager
def running_traefik(provider, setting):
    """Yield a function that returns what Traefik has from a provider, without the provider's name."""
    web, api = free_ports(2)
    command = [
        conda_program("traefik", "traefik"),
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        "--api.insecure",
        f"--entryPoints.web.address=127.0.0.1:{web}",
        f"--entryPoints.traefik.address=127.0.0.1:{api}",
        f"--providers.{provider}.{setting}",
    ]

    def configuration():
        with closing(HTTPConnection("127.0.0.1", api, timeout=30)) as connection:
            connection.request("GET", "/api/rawdata")
            text = connection.getresponse().read().decode().replace(f"@{provider}", "@ours")
        # The default name of a cookie is a hash that includes the provider's name.
        sections = json.loads(re.sub(r'"name":"_[0-9a-f]{5}"', '"name":"_hash"', text))
        return {
            f"{section}/{name}": entry
            for section, entries in sections.items()
            for name, entry in entries.items()
            if name.endswith("@ours")
        }

    with subprocess.Popen(command, env={}) as process:
        try:
            eventually(configuration)
            yield configuration
        finally:
            process.kill()


@pytest.mark.release
@pytest.mark.parametrize(
    ("suffix", "text"),
    [("yaml", ROUTES), ("toml", TOML_ROUTES), ("yml", JSON_ROUTES)],
    ids=["yaml", "toml", "json"],
)
def test_traefik_reads_the_same_from_etcd_as_from_the_file(suffix, text, candidate, tmp_path):
    path = tmp_path / f"routes.{suffix}"
    path.write_text(text)
    with running_traefik("file", f"filename={path}") as configuration:
        expected = configuration()
    assert expected["routers/secret@ours"]["status"] == "enabled"
    assert "tls" in expected["routers/secret@ours"]
    assert "compress" in expected["middlewares/zip@ours"]
    with Server(candidate, tmp_path) as server:
        command = [sys.executable, "-m", "etcdpy.commands.ctl.main", f"--endpoints={server.endpoint}"]
        command += ["apply", str(path), "--format=traefik", "--dest-prefix=traefik/", "--yes"]
        subprocess.run(command, check=True, env=clean_environment())
        with running_traefik("etcd", f"endpoints={server.endpoint}") as configuration:
            assert configuration() == expected

"""Config files and environment files as people save them, and the messages about their mistakes."""

import json

import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpy.commands import cli
from etcdpy.config.settings import Config
from etcdpy.config.sources import UsageError, load
from etcdpy.config.validation import check
from etcdpy.config.value_types import ConfigError
from tests.commands.cli.running import error_in, run_etcd
from tests.support.alias_bombs import BOMBS
from tests.support.tiers import examples

pytestmark = pytest.mark.land

# etcd refuses this timeout and names it, which shows that it has read the file.
CONTENT = {"name": "grün", "election-timeout": 77, "client-transport-security": {"auto-tls": True}}
YAML = "name: grün\nelection-timeout: 77\nclient-transport-security:\n  auto-tls: true\n"
ACCEPTED_BY_ETCD = {
    "JSON with tabs": json.dumps(CONTENT, indent="\t").encode(),
    "JSON without spaces": json.dumps(CONTENT, separators=(",", ":")).encode(),
    "JSON with a mark": json.dumps(CONTENT, indent="\t").replace("\n", "\r\n").encode("utf-8-sig"),
    "tab after a colon": YAML.replace(": ", ":\t").encode(),
    "tab at the end": YAML.replace("\n", "\t\n").encode(),
    "tab before a comment": YAML.replace("\n", "\t# note\n").encode(),
    "closing dashes": f"---\n{YAML}---\n".encode(),
    "closing dots": f"%YAML 1.1\n---\n{YAML}...\n".encode(),
    "CRLF": YAML.replace("\n", "\r\n").encode(),
    "CR": YAML.replace("\n", "\r").encode(),
    "UTF-8 with a mark": YAML.encode("utf-8-sig"),
    "UTF-16": YAML.encode("utf-16"),
    "UTF-16 BE": f"\ufeff{YAML}".encode("utf-16-be"),
    "merged keys": YAML.replace("auto-tls: true", "<<: {auto-tls: true}").encode(),
}
ACCEPTED = ACCEPTED_BY_ETCD | {
    "UTF-16 without a mark": YAML.encode("utf-16-le"),
    "JSON after a tab": b"\t" + json.dumps(CONTENT).encode(),
    "JSON with a surrogate pair": json.dumps(CONTENT | {"wal-dir": "\U0001f4be"}).encode(),
    "UTF-32": YAML.encode("utf-32"),
    "comment in Latin-1": "# für alle\n".encode("latin-1") + YAML.encode(),
    "tabs in empty lines": YAML.replace("\n", "\n\t\n\t# note\n").encode(),
}


@pytest.fixture(autouse=True)
def in_empty_directory(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


def read(content=None, arguments=(), environment=None):
    """Return the settings and the warnings, each with its message among the fields."""
    if content is not None:
        with open("c.yml", "wb") as file:
            file.write(content.encode() if isinstance(content, str) else content)
        arguments = ["--config-file=c.yml", *arguments]
    messages = []
    config = load(arguments, environment or {}, messages)
    return config, [{"msg": one.message, **one.fields} for one in messages if one.level == "warn"]


@pytest.mark.release
@pytest.mark.parametrize("form", ACCEPTED)
def test_file_is_read_in_every_form(form):
    config, warnings = read(ACCEPTED[form])
    assert (config.name, config.election_timeout_ms, config.auto_tls, warnings) == ("grün", 77, True, [])


@pytest.mark.release
def test_etcd_reads_the_same_forms(tmp_path):
    for form, content in ACCEPTED_BY_ETCD.items():
        (tmp_path / "c.yml").write_bytes(content)
        assert "election-timeout[77ms]" in error_in(run_etcd(["--config-file=c.yml"], tmp_path, {})[1]), form


def test_file_is_read_without_libyaml(monkeypatch):
    monkeypatch.setattr(yaml, "__with_libyaml__", False)
    assert read(ACCEPTED["closing dashes"])[0].name == "grün"


@pytest.mark.parametrize(
    "line",
    [
        "auto-compaction-retention: ''",
        "cors: ''",
        "host-whitelist: ''",
        "log-format: ''",
        "max-concurrent-streams: 0",
        "self-signed-cert-validity: 0",
    ],
)
def test_empty_value_is_the_default(line):
    config, _ = read(line)
    check(config)
    assert config == Config(explicit=config.explicit)
    assert not config.is_set("cors")


@pytest.mark.release
@pytest.mark.parametrize(
    ("text", "line", "hint"),
    [
        (
            "name: a\nclient-cert-auth: false",
            2,
            "did you mean client-cert-auth in the block client-transport-security "
            "or client-cert-auth in the block peer-transport-security?",
        ),
        ("peer-cert-file: a", 1, "did you mean cert-file in the block peer-transport-security?"),
        ("peer-transport-security:\n  peer-key-file: a", 2, "did you mean key-file?"),
        ("peer-transport-security:\n  client-cert-auht: false", 2, "did you mean client-cert-auth?"),
        ("peer-transport-security:\n  data-dir: a", 2, "did you mean data-dir without indentation?"),
        ("client-transport-securty:\n  auto-tls: true", 1, "did you mean client-transport-security?"),
        ("listen-client-url:", 1, "did you mean listen-client-urls?"),
        ("data_dir: a", 1, "did you mean data-dir?"),
        ("dataDir: a", 1, "did you mean data-dir?"),
        ("--data-dir: a", 1, "did you mean data-dir?"),
        ("ETCD_DATA_DIR: a", 1, "did you mean data-dir?"),
        ("\xa0\xa0name: a", 1, "did you mean name?"),
        ("raft-read-timeout: a", 1, "--raft-read-timeout exists only as a flag"),
        ("proxy-failure-wait: 5000", 1, "etcd no longer has this setting"),
        ("debug: true", 1, "use log-level"),
        ("# nothing", 1, "all settings have their defaults"),
        ("zebra: 1", 1, "`etcdpy --help` lists the settings"),
        ("name: a\n\nname: b", 1, "name is set again in line 3"),
        ("socket-options: {reuse-port: y}\nsocket-options: {reuse-port: n}", 1, "set again in line 2"),
        ("name: a\n---\ndata-dir: b", 3, "only the first YAML document is read"),
        ("name: a\n---\n[", 3, "only the first YAML document is read"),
        ("grpc-keepalive-interval: 30", 1, "write 30000000000 for 30s"),
        ("name: \u201ca\u201d", 1, "use straight quotes"),
        ("data-dir: ~/etcd", 1, "~ and $ are not expanded"),
    ],
)
def test_ignored_line_gets_one_warning(text, line, hint):
    (warning,) = read(text)[1]
    assert (warning["path"], warning["line"]) == ("c.yml", line)
    assert hint in warning["hint"]


@pytest.mark.parametrize("content", [b"", b"\r\n", "\n".encode("utf-8-sig"), "".encode("utf-16")])
def test_an_empty_file_does_not_give_the_defaults(content):
    with pytest.raises(ConfigError, match="the config file is empty"):
        read(content)
    assert read("{}")[1] == []


def test_empty_cors_flag_allows_no_origin():
    assert read(arguments=["--cors="])[0].cors == ("",)


def test_settings_beside_a_file_are_named():
    (warning,) = read("name: a", ["--enable-pprof"], {"ETCD_DATA_DIR": "b"})[1]
    assert warning["ignored"] == "--enable-pprof, ETCD_DATA_DIR"


@pytest.mark.release
@pytest.mark.parametrize(
    ("content", "line", "hint"),
    [
        ("name: a\nsocket-options:\n\treuse-port: true", 3, "indent with spaces"),
        ("name: a\ndata-dir:b\nwal-dir: c", 2, "a space after the colon"),
        ("name: a\ndata-dir:\xa0b\n", 2, "invisible character"),
        ("name:\xa0a\ndata-dir: b\n", 1, "invisible character"),
        ("a:\n- b:\xa0c\n  d: e\n", 2, "invisible character"),
        ('{\n// note\n"name": "a"}', 2, "start a comment with #"),
        ("name: a\ncors: *", 2, "put the value in quotes"),
        ('data-dir: "C:\\data"', 1, "single quotes"),
        ('data-dir: "C:\\0"', 1, "single quotes"),
        ("name: a\n\x1a", 2, "remove the control character"),
        ("ETCD_NAME=a\nETCD_DATA_DIR=b", 0, "this is an environment file"),
        ("\nname: grün".encode("latin-1"), 2, "save the file as UTF-8"),
        ("name: a\ngrpc-keepalive-interval: 1.5s", 2, "write nanoseconds: 1500000000"),
        ("auto-compaction-retention: 1", 1, "put the value in quotes"),
        ("quota-backend-bytes: 8GB", 1, "whole number"),
        ("election-timeout: 1s", 1, "milliseconds"),
        ("listen-client-urls:\n- http://a:1", 1, "one string, with commas"),
        ("listen-client-urls: a:1", 1, "write URLs such as"),
        ("log-outputs: stderr", 1, "write a list"),
        ("socket-options:\n  reuse-port: 'true'", 2, "without quotes"),
        ("socket-options:\n  reuse-port:true", 1, "this is a block"),
        ("name: !!bool x", 0, "key: value"),
    ],
)
def test_wrong_file_gets_its_line_and_a_remedy(content, line, hint):
    with pytest.raises(ConfigError) as caught:
        read(content)
    assert (caught.value.path, caught.value.line) == ("c.yml", line)
    assert hint in caught.value.hint


@pytest.mark.parametrize("value", ["*hunter2", "!hunter2", "!!hunter2", "!hunter2!x", "!<hunter2>"])
def test_password_that_yaml_takes_for_syntax_is_not_shown(value):
    with pytest.raises(ConfigError) as caught:
        read(f"name: a\njoin-password: {value}\n")
    assert (caught.value.line, caught.value.hint) == (2, "put the value in quotes")
    assert "hunter2" not in str(caught.value.fields)


def test_password_in_a_key_is_not_shown():
    (warning,) = read("join-password hunter2: x")[1]
    assert "hunter2" not in str(warning)


def test_deep_nesting_is_refused():
    with pytest.raises(ConfigError, match="error converting YAML"):
        read("- " * 100_000)


@pytest.mark.parametrize("name", BOMBS)
def test_aliases_that_repeat_too_much_are_refused(name):
    with pytest.raises(ConfigError, match="excessive aliasing"):
        read(BOMBS[name])


def test_a_block_can_be_reused():
    reused = "client-transport-security: &tls {auto-tls: true}\npeer-transport-security: {<<: *tls}"
    assert read(reused) == read(reused.replace("&tls", "").replace("<<: *tls", "auto-tls: true"))


FIXTURE = HealthCheck.function_scoped_fixture
PIECES = [*"\n\t\0 :-[]{}&*!?=a1\ufeff", "name", "<<", "---", "!!int", "&a", "*a"]


@settings(derandomize=True, deadline=None, max_examples=examples(100), suppress_health_check=[FIXTURE])
@given(st.lists(st.sampled_from(PIECES)))
def test_any_file_is_read_or_refused(pieces):
    try:
        read("".join(pieces))
    except ConfigError as error:
        assert error.hint  # noqa: PT017 - most files are valid


def test_error_is_shown_at_any_log_level(capfd):
    assert cli.run_command(["--log-level=error", "--auto-compaction-retention=1d"]) == 1
    line = json.loads(capfd.readouterr().err.splitlines()[-1])
    assert line["error"] == 'error parsing CompactionRetention: time: unknown unit "d" in duration "1d"'
    assert "72h" in line["hint"]


@pytest.mark.parametrize(
    ("flag", "hint"), [("--data_dir=a", "did you mean --data-dir?"), ("--raft-read-timeout=5", "with a unit")]
)
def test_wrong_flag_gets_a_remedy(flag, hint):
    with pytest.raises(UsageError) as caught:
        read(arguments=[flag])
    assert hint in caught.value.hint


@pytest.mark.parametrize("form", ["{}\r", " {} "], ids=ascii)
def test_variables_lose_what_an_environment_file_adds(form):
    values = {"NAME": "a", "PRE_VOTE": "false", "LISTEN_PEER_URLS": "http://127.0.0.1:1", "WAL_DIR": ""}
    config, _ = read(environment={f"ETCD_{name}": form.format(one) for name, one in values.items()})
    assert config == read(environment={f"ETCD_{name}": one for name, one in values.items()})[0]


@pytest.mark.parametrize("value", ['"data"', "'data'\r", '""', "\u201cdata\u201d"], ids=ascii)
def test_a_variable_in_quotes_is_refused(value):
    with pytest.raises(ConfigError, match="ETCD_DATA_DIR has quotes around it"):
        read(environment={"ETCD_DATA_DIR": value})


@pytest.mark.parametrize("name", ["ETCD_NAME", "ETCD_ROOT_PASSWORD", "ALLOW_NONE_AUTHENTICATION"])
def test_a_variable_after_a_byte_order_mark_is_refused(name):
    with pytest.raises(ConfigError, match=f"{name} starts with a byte order mark"):
        read(environment={f"\ufeff{name}": "a"})


def test_environment_file_with_only_cr_is_refused():
    with pytest.raises(ConfigError, match="ETCD_NAME contains further variables"):
        read(environment={"ETCD_NAME": "a\rETCD_DATA_DIR=/data"})


def test_name_may_contain_a_slash():
    assert str(read("name: rack/a")[0].data_dir) == "rack/a.etcd"


def test_existing_directory_and_token_keep_their_quotes(tmp_path):
    (tmp_path / '"data"').mkdir()
    (tmp_path / "a\r.etcd").mkdir()
    config, warnings = read(environment={"ETCD_DATA_DIR": '"data"', "ETCD_INITIAL_CLUSTER_TOKEN": '"t"'})
    assert (str(config.data_dir), config.initial_cluster_token) == ('"data"', '"t"')
    assert [one["msg"].split()[0] for one in warnings] == ["kept", "kept"]
    assert str(read(environment={"ETCD_NAME": "a\r"})[0].data_dir) == "a\r.etcd"


@pytest.mark.parametrize(
    ("variable", "hint"),
    [
        ("ETCD_CLIENT_CERT_AUHT", "did you mean ETCD_CLIENT_CERT_AUTH?"),
        ("ETCD_NAME ", "did you mean ETCD_NAME?"),
        ("ETCD_SERVICE_HOST", None),
    ],
    ids=ascii,
)
def test_unknown_variable_gets_a_suggestion(variable, hint):
    (warning,) = read(environment={variable: "a"})[1]
    assert warning.get("hint") == hint

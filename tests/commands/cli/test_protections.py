"""A member does not start if a setting asks for certificates that no port would demand."""

import json
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.commands.commandline.parser import parse_flags
from etcdpy.commands.proxy import grpc_proxy
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.config.value_types import ConfigError
from tests.support.inprocess import run
from tests.support.pki import Authority

pytestmark = pytest.mark.land

HTTPS = "--auto-tls --listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1"
MIXED = f"{HTTPS} --listen-client-urls=http://127.0.0.1:3,https://127.0.0.1:1"
PEER_HTTPS = "--peer-auto-tls --listen-peer-urls=https://127.0.0.1:2"
PEER_PUBLIC = "--listen-peer-urls=http://10.0.0.1:2"
FILE = """\
listen-client-urls: https://127.0.0.1:1
listen-peer-urls: https://127.0.0.1:2
peer-transport-security:
  auto-tls: true
client-transport-security:
  auto-tls: true
"""
SECURE_FILE = f"{FILE}  trusted-ca-file: ca.pem\n"


@pytest.fixture
def errors(tmp_path, monkeypatch, capsys):
    """Return a function that runs `--check-config` with flags, a config file and variables."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ca.pem").write_bytes(Authority(tmp_path / "pki").ca.read_bytes())

    def check(flags="", file=None, **variables):
        if file is not None:
            (tmp_path / "etcd.yml").write_text(file)
            flags += " --config-file=etcd.yml"
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        code = cli.run_command(["--check-config", *flags.split()])
        found = [line for line in capsys.readouterr().err.splitlines() if line.startswith("error: ")]
        assert bool(code) == bool(found)
        return "\n".join(found)

    return check


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("--client-cert-auth", "no client URL has TLS"),
        ("--client-cert-auth --auto-tls --listen-metrics-urls=https://127.0.0.1:3", "no client URL has TLS"),
        (f"--client-cert-auth {PEER_HTTPS}", "no client URL has TLS"),
        ("--client-cert-auth --join=https://127.0.0.1:3", "no client URL has TLS"),
        (f"--client-crl-file=crl {HTTPS}", "add --trusted-ca-file"),
        (f"--client-cert-allowed-hostname=a {HTTPS}", "add --trusted-ca-file"),
        (f"--peer-client-cert-auth {PEER_PUBLIC}", "no peer URL has TLS"),
        ("--peer-client-cert-auth --initial-advertise-peer-urls=http://proxy.test:2", "no peer URL has TLS"),
        (
            f"--peer-cert-allowed-cn=a --peer-trusted-ca-file=ca.pem {HTTPS} {PEER_PUBLIC}",
            "no peer URL has TLS",
        ),
        (f"--peer-cert-allowed-cn=a {PEER_HTTPS}", "add --peer-trusted-ca-file"),
        (f"--peer-cert-allowed-hostname=a {PEER_HTTPS}", "add --peer-trusted-ca-file"),
        (f"--peer-crl-file=crl {PEER_HTTPS}", "add --peer-trusted-ca-file"),
    ],
)
def test_a_flag_that_no_port_would_enforce_is_refused(errors, flags, cause):
    found = errors(flags)
    assert f"error: {flags.split()[0].partition('=')[0]} " in found
    assert cause in found


@pytest.mark.parametrize(
    "flags",
    [
        "--client-cert-auth=false --trusted-ca-file= --peer-client-cert-auth=false",
        f"--client-cert-auth --trusted-ca-file=ca.pem {MIXED}",
        "--trusted-ca-file=ca.pem --auto-tls --listen-client-http-urls=https://127.0.0.1:1",
        "--trusted-ca-file=ca.pem --join=https://127.0.0.1:3",
        "--peer-trusted-ca-file=ca.pem",
        "--trusted-ca-file=ca.pem",
        "--trusted-ca-file=ca.pem --auto-tls --listen-metrics-urls=https://127.0.0.1:3",
        f"--peer-client-cert-auth --peer-trusted-ca-file=ca.pem --peer-cert-allowed-cn=a {HTTPS}",
        f"--peer-client-cert-auth --peer-trusted-ca-file=ca.pem --peer-cert-allowed-cn=a {MIXED} "
        + PEER_PUBLIC,
        f"--peer-trusted-ca-file=ca.pem --peer-cert-allowed-cn=a {PEER_HTTPS}",
    ],
)
def test_a_deliberate_port_without_tls_is_accepted(errors, flags):
    assert not errors(flags)


@pytest.mark.parametrize(
    "text",
    [
        f"{FILE}client-cert-auth: true",
        f"{FILE}client_cert_auth: 'true'",
        f"{FILE}ETCD_CLIENT_CERT_AUTH: true",
        f"{FILE}  client-cert-auth: true\ntrusted-ca-file: ca.pem",
        f"{FILE}  client-cert-auht: true",
        f"{FILE}  ca-file: ca.pem",
        f"{FILE}  tls:\n    client-cert-auth: true",
        f"{FILE}client-transport-securty:\n  trusted-ca-file: ca.pem",
        f"{SECURE_FILE}client-crl-file: crl",
        f"{SECURE_FILE}peer-client-cert-auth: true",
        f"{SECURE_FILE}allowed-cn: [a]",
        FILE.replace("  auto-tls: true\n", "  auto-tls: true\n  peer-client-cert-auth: true\n", 1),
        f"{SECURE_FILE}client-transport-security:\n  auto-tls: true",
        f"{FILE}---\nname: a\n---\n{SECURE_FILE}",
        json.dumps({"client-cert-auth": True}, indent="\t"),
    ],
)
def test_a_key_that_is_not_read_is_refused(errors, text):
    assert "of the config file is ignored, so a port would lack that protection" in errors(file=text)


def test_the_refusal_names_the_line_and_the_block(errors):
    found = errors(file=f"{FILE}trusted-ca-file: ca.pem")
    assert found.startswith("error: etcd.yml:7: the key trusted-ca-file ")
    assert "in the block client-transport-security" in found


@pytest.mark.parametrize(
    "text",
    [
        f"{FILE}client-cert-auth: false\ntrusted-ca-file:\nclient-cert: a.pem",
        f"{SECURE_FILE}client-cert-auth: true",
        f"{SECURE_FILE}---\n{SECURE_FILE}",
        "trusted-ca-file: ca.pem\npeer-client-cert-auth: true",
        "x-tls: &tls {trusted-ca-file: ca.pem}\npeer-transport-security: {<<: *tls}",
    ],
)
def test_an_unread_key_that_changes_nothing_is_accepted(errors, text):
    assert not errors(file=text)


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("client-cert-auth", "true", FILE),
        ("trusted-ca-file", "ca.pem", f"{FILE}  client-cert-auth: true"),
        ("client-crl-file", "crl", SECURE_FILE),
        ("peer-trusted-ca-file", "ca.pem", SECURE_FILE),
        ("peer-cert-allowed-cn", "a", SECURE_FILE),
    ],
)
def test_a_setting_beside_a_config_file_is_refused(errors, name, value, text):
    assert f"--{name} is ignored beside a config file" in errors(f"--{name}={value}", text)
    variable = f"ETCD_{name.upper().replace('-', '_')}"
    assert f"{variable} is ignored" in errors(file=text, **{variable: value})


@pytest.mark.parametrize(
    ("variable", "value", "is_refused"),
    [
        ("ETCD_CLIENT_CERT_AUHT", "true", True),
        ("ETCD_TRUSTED_CA", "ca.pem", True),
        ("ETCD_CA_FILE", "ca.pem", True),
        ("ETCD_PEER_CA_FILE", "ca.pem", True),
        ("ETCD_CLIENT_CERT_AUHT", "false", False),
        ("ETCD_CLIENT_CERT", "client.pem", False),
        ("ETCD_CA_FILE", "", False),
    ],
)
def test_a_misspelt_variable_asks_for_its_protection(errors, variable, value, is_refused):
    assert (variable in errors(f"{HTTPS} {PEER_HTTPS}", **{variable: value})) == is_refused
    assert not errors(f"{HTTPS} {PEER_HTTPS} --trusted-ca-file=ca.pem --peer-trusted-ca-file=ca.pem")


def test_a_setting_beside_a_config_file_that_has_it_too_is_accepted(errors):
    assert not errors("--client-cert-auth", SECURE_FILE, ETCD_PEER_CLIENT_CERT_AUTH="false")


def test_a_config_file_can_name_the_revocation_lists(tmp_path):
    path = tmp_path / "etcd.yml"
    path.write_text("client-transport-security: {crl-file: a}\npeer-transport-security: {crl-file: b}")
    config = load([f"--config-file={path}", "--client-crl-file=a"], {}, [])
    assert (config.client_crl_file, config.peer_crl_file) == ("a", "b")


def test_the_start_is_refused_before_anything_is_written(tmp_path, capfd):
    data = tmp_path / "data"
    with pytest.raises(ConfigError, match="no client URL has TLS"):
        run(embed.start(replace(Config.for_test(data), client_cert_auth=True), Logger.silent()))
    assert cli.run_command([f"--data-dir={data}", "--client-cert-auth"]) == cli.EXIT_BAD_SETTINGS
    assert not data.exists()


def test_the_proxy_refuses_a_revocation_list_without_a_ca():
    _, options = parse_flags(grpc_proxy.FLAGS, ["--auto-tls", "--client-crl-file=crl"])
    with pytest.raises(ConfigError, match="--client-crl-file restricts certificates"):
        grpc_proxy.read_port(options)

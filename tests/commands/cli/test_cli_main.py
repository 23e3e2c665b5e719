"""The command `etcdpy`: exit codes, output, and a comparison of its errors with those of etcd."""

import os
import re
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands import cli
from etcdpy.config.flags import FLAGS
from etcdpy.proto.version import ETCD_VERSION
from tests.commands.cli.running import error_in, log_lines, run_etcd
from tests.support.programs import reference_program

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(autouse=True)
def clean_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith("ETCD_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


def test_version_has_the_form_of_etcd(capfd: pytest.CaptureFixture[str]) -> None:
    assert cli.run_command(["--version"]) == 0
    lines = capfd.readouterr().out.splitlines()
    assert lines[0] == f"etcd Version: {ETCD_VERSION}"
    names = [line.split(":")[0] for line in lines]
    assert names == ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch", "Build"]


def test_help_lists_every_flag(capfd: pytest.CaptureFixture[str]) -> None:
    assert cli.run_command(["--help"]) == 0
    printed = capfd.readouterr()
    assert printed.err.startswith("Usage:")
    for name in FLAGS:
        assert f"  --{name} '" in printed.out
    assert "--data-dir '${name}.etcd'" in printed.out


def test_unknown_flag_is_a_usage_error(capfd: pytest.CaptureFixture[str]) -> None:
    assert cli.run_command(["--nothing-of-the-kind=1"]) == 2
    printed = capfd.readouterr()
    assert printed.err.startswith("flag provided but not defined: -nothing-of-the-kind\nUsage:")
    assert printed.out == ""


@pytest.mark.parametrize("name", cli.SUBCOMMANDS)
def test_sub_commands_have_help_pages(capfd: pytest.CaptureFixture[str], name: str) -> None:
    assert cli.run_command([name, "start", "--help"]) == 0
    assert f"Usage:\n  etcdpy {name} start" in capfd.readouterr().out


def test_invalid_settings_are_logged_without_secrets(capfd: pytest.CaptureFixture[str]) -> None:
    arguments = ["--heartbeat-interval=0", "--discovery-password", "tiger", "--discovery-user=scott:tiger"]
    assert cli.run_command(arguments) == 1
    running, refused = log_lines(capfd.readouterr().err)
    assert list(running) == ["level", "ts", "caller", "msg", "args"]
    assert running["msg"] == "Running: "
    shown = ["--heartbeat-interval=0", "--discovery-password", "***", "--discovery-user=***"]
    assert running["args"][1:] == shown  # type: ignore[index]  # a list, as JSON goes
    assert refused["level"] == "warn"
    assert refused["msg"] == "failed to verify flags"
    assert refused["error"] == "--heartbeat-interval must be >0 (set to 0ms)"


def test_invalid_log_settings_are_refused(capfd: pytest.CaptureFixture[str]) -> None:
    assert cli.run_command(["--log-outputs=default,stdout"]) == 1
    error = log_lines(capfd.readouterr().err)[-1]["error"]
    assert error == 'multi logoutput for "default" is not supported yet'


def test_log_is_written_to_the_given_output(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "etcd.log"
    assert cli.run_command([f"--log-outputs={path}", "--election-timeout=0"]) == 1
    assert capfd.readouterr().err == ""
    assert log_lines(path.read_text())[-1]["msg"] == "failed to verify flags"


# etcd binds its peer port before it detects some errors, and another test may use the default port.
ANY_PEER_PORT = "--listen-peer-urls=http://127.0.0.1:0"
REFUSED_FLAGS = [
    ["--foo"],
    ["--snapshot-count=abc"],
    ["--heartbeat-interval=-1"],
    ["--heartbeat-interval=99999999999999999999999"],
    ["--heartbeat-interval=08"],
    ["--initial-cluster-state=zz"],
    ["--pre-vote=maybe"],
    ["--data-dir"],
    ["---x"],
    ["-=x"],
    ["--grpc-keepalive-interval=5"],
    ["--listen-client-urls=abc://127.0.0.1:1234"],
    ["--listen-client-urls=http://127.0.0.1"],
    ["--listen-client-urls=http://127.0.0.1:1/x"],
    ["--listen-client-urls=127.0.0.1:22"],
    ["--listen-client-urls=localhost:22"],
    ["--listen-client-urls=:22"],
    ["--listen-client-urls=http://[::1:22"],
    ["--listen-client-urls=http://::1:22"],
    ["--listen-client-urls=http://127.0.0.1:http"],
    ["--listen-client-urls=http://a b:1"],
    ["--listen-client-urls=http:127.0.0.1:1"],
    ["--listen-client-urls=, "],
    ["--cors=foo"],
    ["--listen-client-urls=http://foo:1234", "--advertise-client-urls=http://foo:1234"],
    ["--listen-client-urls=http://:1234", "--advertise-client-urls=http://foo:1234"],
    ["--listen-client-urls=http://127.0.0.1:1234"],
    ["--listen-client-urls="],
    ["--initial-advertise-peer-urls=http://:22"],
    ["--election-timeout=0"],
    ["--election-timeout=100"],
    ["--election-timeout=0x64"],
    ["--election-timeout=60000"],
    ["--heartbeat-interval=0"],
    ["--logger=foo"],
    ["--log-outputs=default,stdout"],
    ["--auto-compaction-mode=x"],
    ["--auto-compaction-retention=zz", ANY_PEER_PORT],
    ["--config-file=/nonexistent"],
    ["--enable-log-rotation"],
    ["--enable-log-rotation", "--log-outputs=x.log", "--log-rotation-config-json={"],
    ["--cipher-suites=foo"],
    ["--auth-token=foo", ANY_PEER_PORT],
    [
        "--listen-client-urls=https://127.0.0.1:9",
        "--advertise-client-urls=https://127.0.0.1:9",
        ANY_PEER_PORT,
    ],
]
REFUSED_VARIABLES = [
    {"ETCD_HEARTBEAT_INTERVAL": "x"},
    {"ETCD_PRE_VOTE": "maybe", "ETCD_NAME": "a"},
    {"ETCD_FOO": "1", "ETCD_VERSION": "2", "ETCD_CONFIG": "3", "ETCD_ELECTION_TIMEOUT": "0"},
    {"ETCD_CONFIG_FILE": "/nonexistent"},
]
REFUSED_FILES = [
    'heartbeat-interval: "100"',
    "log-outputs: stderr",
    "name: [a]",
    "election-timeout: -5",
    "max-snapshots: 5.5",
    "client-transport-security: 5.5",
    "client-transport-security: {cert-file: [5]}",
    "- a",
    "name: 1.50",
    "name: yes",
    "name: 1_000",
    "name: 1e3",
    "log-outputs: [5]",
    "cors: [a]",
    'pre-vote: "true"',
    "Name: 12:30\nPre-Vote: y\nheartbeat-interval: 1e2\nelection-timeout: 0",
    "initial-cluster-token: 2024-01-01\nheartbeat-interval: 100.0\nelection-timeout: 0x0",
    "zz: 1\nheartbeat-interval: a\nbackend-batch-interval: b",
    "initial-cluster-state: foo",
    "listen-client-urls: http://127.0.0.1:1\nelection-timeout: 20",
    "discovery-config: 5",
    "discovery-config: {token: 5}",
    "socket-options: 5",
    "feature-gates: 5",
]


def variables_in(output: str) -> set[object]:
    """Return the environment variables that are mentioned in the log."""
    keys = ("environment-variable", "variable-name", "key")
    return {line[key] for line in log_lines(output) for key in keys if key in line}


def compare(
    arguments: list[str], directory: Path, variables: dict[str, str], capfd: pytest.CaptureFixture[str]
) -> None:
    expected_code, expected = run_etcd(arguments, directory, variables)
    code = cli.run_command(arguments)
    output = "".join(capfd.readouterr())
    assert (code, error_in(output)) == (expected_code, error_in(expected))
    assert variables_in(output) == variables_in(expected)


@pytest.mark.release
@pytest.mark.parametrize("arguments", REFUSED_FLAGS, ids=" ".join)
def test_flags_are_refused_like_etcd(
    arguments: list[str], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    compare(arguments, tmp_path, {}, capfd)


@pytest.mark.release
@pytest.mark.parametrize("variables", REFUSED_VARIABLES, ids=str)
def test_variables_are_refused_like_etcd(
    variables: dict[str, str],
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    compare([], tmp_path, variables, capfd)


@pytest.mark.land
@pytest.mark.parametrize("value", ["a", ""])
def test_shadowed_variable_is_fatal_like_etcd(
    value: str, tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCD_NAME", value)
    code, expected = run_etcd(["--name=b"], tmp_path, {"ETCD_NAME": value})
    with pytest.raises(SystemExit) as exit_:
        cli.run_command(["--name=b"])
    line = log_lines(capfd.readouterr().err)[-1]
    assert exit_.value.code == code
    for key in ("level", "msg", "environment-variable"):
        assert line[key] == log_lines(expected)[-1][key]


@pytest.mark.release
@pytest.mark.parametrize("text", REFUSED_FILES)
def test_files_are_refused_like_etcd(text: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "c.yml").write_text(text + "\n")
    compare(["--config-file=c.yml"], tmp_path, {}, capfd)


@pytest.mark.land
def test_every_flag_of_etcd_is_known() -> None:
    done = subprocess.run(
        [reference_program("etcd"), "--help"], capture_output=True, text=True, timeout=30, check=False
    )
    names = set(re.findall(r"^  --([a-z0-9-]+)", done.stdout, re.MULTILINE))
    unknown = {name for name in names if name.startswith("proxy")} | {"enable-v2", "experimental-enable-v2v3"}
    from etcdpy.config.sources import all_names

    assert names - unknown <= set(all_names())
    assert len(names) > 80

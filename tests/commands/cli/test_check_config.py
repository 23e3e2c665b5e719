"""`etcdpy --check-config` reports what would stop a member, and changes nothing."""

import os
import socket
import sys
import tempfile
from pathlib import Path

import pytest

from etcdpy.commands import cli
from tests.net.tls import variants
from tests.support.pki import Authority
from tests.support.server import Server

VALID, NOT_VALID = "The configuration is valid.\n", "The configuration is not valid.\n"


@pytest.fixture
def check(monkeypatch, tmp_path, capfd):
    """A function that checks flags. It returns the exit code and the lines on standard error."""
    for name in [name for name in os.environ if name.startswith("ETCD_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    Path("file").touch()

    def run(*flags):
        before = sorted(tmp_path.rglob("*"))
        with monkeypatch.context() as patch:
            patch.setattr(socket, "socket", None)
            patch.setattr(socket, "getaddrinfo", None)
            code = cli.run_command(["--check-config", *flags])
        assert sorted(tmp_path.rglob("*")) == before
        printed = capfd.readouterr()
        assert printed.out == (NOT_VALID if code else VALID)
        return code, printed.err.splitlines()

    import etcdpy.commands.config_check  # noqa: F401 - its imports need the real `socket`

    return run


def test_valid_settings_create_nothing(check):
    url = "https://127.0.0.1:1"
    flags = ["--name=a", "--data-dir=d/a", "--wal-dir=w", "--log-outputs=l/a.log", "--enable-log-rotation"]
    flags += [
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        "--auto-tls",
        "--peer-auto-tls",
        "--listen-peer-urls=https://localhost:2380",
    ]
    assert check(*flags) == (0, [])


@pytest.mark.parametrize(
    ("flag", "error"),
    [
        ("--election-timeout=0", "--election-timeout must be >0"),
        ("--log-level=loud", 'unrecognized level: "loud"'),
        ("--log-outputs=.", "is a directory; choose another path"),
        ("--data-dir=file/a", "file is not a directory"),
        ("--wal-dir=file", "file is not a directory"),
        ("--listen-metrics-urls=http://127.0.0.1:2379", "use the same port"),
        ("--initial-cluster=b=http://localhost:2380", 'couldn\'t find local name "a"'),
        ("--initial-cluster=a=http://127.0.0.1:1", "missing from --initial-advertise-peer-urls"),
        ("--initial-cluster=a=localhost", "error setting up initial cluster"),
        (
            "--discovery-cacert=ca.pem",
            "CA file ca.pem does not exist",
        ),
        ("--discovery-cacert=file", "CA file file is empty"),
        ("--config-file=none.yml", "none.yml: open none.yml: no such file or directory; give"),
    ],
)
def test_each_mistake_gets_one_error(check, flag, error):
    code, lines = check("--name=a", "--data-dir=d", flag)
    (line,) = (line for line in lines if "has no effect without" not in line)
    assert code == 1
    assert line.startswith("error: ")
    assert error in line


@pytest.mark.parametrize("function", [None, lambda name, flags: -1], ids=["missing", "forbidden"])
def test_no_key_is_written_on_a_system_without_files_in_memory(check, tmp_path, monkeypatch, function):
    flags = Authority(tmp_path).server().server_flags
    monkeypatch.setattr("etcdpy.net.tls.private_file.c_function", lambda name: function)
    monkeypatch.setattr(tempfile, "mkdtemp", lambda *_: pytest.fail("a directory was created"))
    assert check("--name=a", "--data-dir=d", *flags) == (0, [])


def test_certificates_are_read_and_all_errors_reported(check, tmp_path):
    authority = Authority(tmp_path)
    server, other = authority.server(), authority.server("other")
    flags = ["--name=a", "--data-dir=d", *server.server_flags]
    assert check(*flags) == (0, [])
    code, lines = check(*flags, other.server_flags[1], "--log-format=xml")
    assert (code, len(lines)) == (1, 2)
    assert "does not match certificate file" in lines[1]


def test_certificates_that_others_would_refuse_are_reported(check, tmp_path):
    authority, url = Authority(tmp_path), "https://127.0.0.1:2380"
    flags = ["--name=a", "--data-dir=d", f"--initial-advertise-peer-urls={url}", f"--listen-peer-urls={url}"]
    good = authority.peer_flags(authority.member())
    assert check(*flags, *good) == (0, [])
    code, (line,) = check(*flags, *authority.peer_flags(authority.member("other", ["a.example"])))
    assert (code, "is not valid for 127.0.0.1" in line) == (0, True)
    code, (line,) = check(*flags, *good, "--peer-cert-allowed-cn=other")
    assert (code, "is not among the allowed ones (other)" in line) == (0, True)
    code, (line,) = check(*flags, *authority.peer_flags(authority.server()))
    assert (code, "lacks the extended key usage clientAuth" in line) == (0, True)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, OpenSSL would need a copy of the key on disk")
def test_what_only_openssl_refuses_is_reported(check, tmp_path):
    flags = ["--name=a", "--data-dir=d"]
    suites = "--cipher-suites=TLS_RSA_WITH_RC4_128_SHA"
    code, (*_, line) = check(*flags, *Authority(tmp_path).server().server_flags, suites)
    assert (code, "OpenSSL does not have the cipher suites" in line) == (1, True)
    chain = variants.build("visible string", {"leaf": variants.with_attribute(0x1A, b"team")}, 1)
    cert, key, _ = chain.case().write(tmp_path)
    code, (*_, line) = check(*flags, f"--cert-file={cert}", f"--key-file={key}")
    assert (code, line.endswith("an unusual type; issue it again with UTF8String")) == (1, True)


def test_warnings_name_their_line_and_do_not_fail(check):
    Path("c.yml").write_text("name: a\ndata-dir: d\nmax-wal: 3\ninitial-cluster: a=http://a.example:2380\n")
    code, lines = check("--config-file=c.yml")
    assert code == 0
    assert lines[0].startswith("warning: c.yml:3: ignored unknown key max-wal in the config file; did you")
    assert lines[1].endswith("only if DNS gives both the same address")


def test_running_member_is_checked_without_its_initial_cluster(check, candidate, tmp_path_factory):
    with Server(candidate, tmp_path_factory.mktemp("running")) as server:
        flags = ("--name=a", f"--data-dir={server.data_directory}", "--initial-cluster=b=http://127.0.0.1:1")
        assert check(*flags) == (0, [])


@pytest.mark.release
@pytest.mark.parametrize("snapshot_count", [1, 10_000])
def test_peer_url_is_compared_with_the_stored_one(check, candidate, tmp_path, snapshot_count):
    def warnings(*urls):
        flags = (f"--initial-advertise-peer-urls={url}" for url in urls)
        code, lines = check("--name=a", f"--data-dir={server.data_directory}", *flags)
        assert code == 0
        return lines

    flags = (f"--snapshot-count={snapshot_count}", "--election-timeout=100", "--heartbeat-interval=10")
    with Server(candidate, tmp_path / "server", flags) as server:
        server.stop()
    stored = f"http://127.0.0.1:{server.peer_port}"
    moved = "http://10.0.0.2:2380"
    assert warnings() == warnings(stored) == []
    (line,) = warnings(moved)
    assert f"stored: {stored}, configured: {moved}" in line
    assert f"--peer-urls={moved}`" in line
    assert "DNS" not in line
    assert "if DNS gives both the same address" in warnings("http://m1.test:2380")[0]

    (segment,) = (server.data_directory / "member/wal").glob("*.wal")
    segment.write_bytes(b"damaged" * 100)
    assert warnings(moved) == []


def test_a_force_flag_that_is_left_from_the_previous_start(check, candidate, tmp_path):
    with Server(candidate, tmp_path / "member", ["--force-new-cluster"]) as server:
        pass
    flags = ("--name=a", f"--data-dir={server.data_directory}")
    assert check(*flags) == (0, [])
    code, (warning,) = check(*flags, "--force-new-cluster")
    assert code == 0
    assert "--force-new-cluster was also set at the previous start" in warning
    (server.data_directory / "member/wal/forced").unlink()
    assert check(*flags, "--force-new-cluster") == (0, [])

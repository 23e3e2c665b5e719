"""Endpoints, passwords, variables and standard input as people on Linux, macOS and Windows provide them."""

import io
import subprocess
import sys

import pytest

from etcdpy.commands.ctl import standard_input
from etcdpy.commands.ctl.main import run_command
from tests.operations.backup.rolling_back import PATIENT
from tests.support.ctl_fork_server import ForkServer
from tests.support.programs import clean_environment
from tests.support.server import Server

SAMPLE = ["utf-8-sig", "utf-16"]
ENCODINGS = [
    *SAMPLE,
    *(
        pytest.param(name, marks=pytest.mark.release)
        for name in ("utf-8", "utf-16-le", "utf-16-be", "utf-32")
    ),
]


@pytest.fixture(scope="module")
def server(candidate, tmp_path_factory):
    with Server(candidate, tmp_path_factory.mktemp("typed"), ["--bcrypt-cost=4"]) as running:
        yield running


@pytest.fixture(scope="module")
def ctl(server, tmp_path_factory):
    """A function that runs a command and returns its exit code and both outputs."""
    source, out, err = (tmp_path_factory.mktemp("streams") / name for name in ("in", "out", "err"))

    def run(*arguments, stdin=b"", **variables):
        for path in (source, out, err):
            path.write_bytes(stdin if path is source else b"")
        if not any(argument.startswith("--endpoints") for argument in arguments):
            variables.setdefault("ETCDCTL_ENDPOINTS", server.endpoint)
        code = forks.run(arguments, clean_environment(**variables), source, out, err)
        return code, out.read_bytes(), err.read_text("utf-8")

    with ForkServer() as forks:
        yield run


@pytest.mark.release
@pytest.mark.parametrize(
    "form", [":{port}", "{host}:{port},", '"{host}:{port}"', "http://{host}:{port}/v3\r"], ids=ascii
)
def test_endpoints_are_accepted(ctl, server, form):
    text = form.format(host="127.0.0.1", port=server.client_port)
    assert ctl("put", "a", "b", f"--endpoints={text}") == (0, b"OK\n", "")
    assert ctl("endpoint", "health", ETCDCTL_ENDPOINTS=text)[0] == 0


def test_variables_lose_cr_and_invalid_ones_are_logged(ctl):
    code, out, err = ctl("put", "a", "b", ETCDCTL_WRITE_OUT="json\r", ETCDCTL_DEBUG="5")
    assert (code, out[:1]) == (0, b"{")
    assert '"environment-variable":"ETCDCTL_DEBUG","error":"strconv.ParseBool' in err


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_txn_is_read_in_each_encoding(ctl, encoding):
    text = f'ver("{encoding}")\t=\t"0"\r\n\r\nput\t{encoding}\t"grün €"\r\n\r\n\r\n'
    assert ctl("txn", stdin=text.encode(encoding)) == (0, b"SUCCESS\n\nOK\n", "")
    assert ctl("get", encoding, "--print-value-only")[1] == "grün €\n".encode()


@pytest.mark.release
def test_txn_does_not_depend_on_the_locale(ctl, server):
    assert ctl("put", "é", "à")[0] == 0
    text = '\ufeffval("é") = "\\u00e0"\n\nput è "grün \\xc3\\xa9"\n\n\n'
    environment = clean_environment(LC_ALL="C", ETCDCTL_ENDPOINTS=server.endpoint)
    command = [sys.executable, "-m", "etcdpy.commands.ctl.main", "txn"]
    done = subprocess.run(command, input=text.encode(), env=environment, capture_output=True, check=False)
    assert (done.stdout, done.stderr) == (b"SUCCESS\n\nOK\n", b"")
    assert ctl("get", "è", "--print-value-only")[1] == "grün é\n".encode()


def test_bytes_that_are_not_utf8_are_kept(ctl):
    assert ctl("txn", stdin=b"\nput l\xe4tin gr\xfcn\n\n\n")[0] == 0
    assert ctl("txn", stdin=b'val("l\xe4tin") = "gr\xfcn"\n\n\n\n')[1] == b"SUCCESS\n"
    value = "value".encode("utf-16")
    assert ctl("put", "raw", stdin=value)[0] == 0
    assert ctl("get", "raw", "--print-value-only")[1] == value + b"\n"


@pytest.mark.parametrize(
    ("arguments", "stdin", "message"),
    [
        (["txn"], b"\nput a b\n", "end each of the three blocks"),
        (["txn"], b"\xff\xfea\x00\x00\xdc\n\x00", "standard input is not valid UTF-16; save it as UTF-8"),
        (["user", "add", "latin", "--interactive=false"], b"gr\xfcn\n", "must be UTF-8"),
        (["user", "add", "x", "--interactive=false"], b"", "is empty"),
        (["user", "add", "x", "--interactive=false"], b"secret \n", "white space around it"),
        (["user", "add", "x", "--interactive=false"], b'"secret"\n', "quotes around it"),
        (["user", "passwd", "x", "--interactive=false"], b"password\nsecret\n", "has 2 lines of text"),
        (["get", "a", "--user=root"], b"gr\xfcn\n", "must be UTF-8"),
        (["role", "add", "gr\udcfcn"], b"", "must be UTF-8"),
        (["get", "a", "--endpoints='a:1'"], b"", "remove the quotes"),
        (["get", "a", "--endpoints=a:1 b:2"], b"", "with commas between endpoints"),
    ],
    ids=ascii,
)
def test_wrong_input_gets_a_remedy(ctl, arguments, stdin, message):
    code, _, err = ctl(*arguments, stdin=stdin)
    assert code != 0
    assert message in err
    assert "Traceback" not in err


def test_no_variable_turns_tls_off_by_a_typo(ctl):
    code, _, err = ctl("get", "a", ETCDCTL_INSECURE_TRANSPORT="no")
    assert code != 0
    assert "ETCDCTL_INSECURE_TRANSPORT: " in err


@pytest.mark.release
def test_passwords_from_files(ctl):
    for encoding in SAMPLE:
        assert ctl("user", "add", encoding, "--interactive=false", stdin="grün\r\n".encode(encoding))[0] == 0
    assert ctl("user", "add", "twice", stdin="grün\r\ngrün\r\n".encode("utf-8-sig"))[0] == 0
    assert ctl("user", "add", "old:\ufeffgrün")[0] == 0
    assert ctl("user", "add", "root:grün")[0] == 0
    assert ctl("auth", "enable")[0] == 0
    try:
        for user in (*SAMPLE, "twice"):
            assert ctl("user", "get", user, f"--user={user}:grün")[0] == 0, user
        assert ctl("get", "a", "--user=root", stdin="grün\r\n".encode("utf-8-sig"))[0] == 0
        change = ("user", "passwd", "twice", "--interactive=false", "--user=root")
        assert ctl(*change, stdin="my long\tphrase\ngrün\n\n".encode())[0] == 0
        assert ctl("user", "get", "twice", "--user=twice", stdin=b"my long\tphrase\n")[0] == 0
        assert ctl("user", "get", "twice", "--user=twice:my")[0] != 0
        assert ctl("user", "get", "old", "--user=old:\ufeffgrün")[0] == 0
        assert "has a line end" in ctl("get", "a", ETCDCTL_USER="root\r", ETCDCTL_PASSWORD="grün\r")[2]
        assert "ETCDCTL_USER has quotes" in ctl("get", "a", ETCDCTL_USER='"root:grün"')[2]
        assert "has a byte order mark" in ctl("get", "a", "--user=root:\ufeffgrün")[2]
        assert "starts with a byte order mark" in ctl("get", "a", **{"\ufeffETCDCTL_USER": "root:grün"})[2]
    finally:
        assert ctl("auth", "disable", "--user=root:grün")[0] == 0


@pytest.mark.parametrize(
    ("arguments", "start", "repeated"),
    [
        (["user", "passwd", "x", "--interactive=false"], b"", b"\0"),
        (["user", "add", "x", "--interactive=false"], b"secret\n", b"x" * 4095 + b"\n"),
        (["get", "a", "--user=root"], b"", b"x"),
        (["watch", "-i"], b"", b"x"),
        (["txn", "--max-request-bytes=100"], b"\n", b"get a\n"),
        (["put", "a"], b"", b"\0"),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else "",
)
@pytest.mark.land
def test_endless_input_is_refused(server, monkeypatch, capfd, arguments, start, repeated):
    class Endless(io.RawIOBase):
        position = 0

        def readable(self):
            return True

        seekable = readable

        def tell(self):
            return self.position

        def readinto(self, buffer):
            assert self.position < 2 * standard_input.VALUE_BYTES_MAX, "the read has no limit"
            data = (b"" if self.position else start) + repeated * (
                min(len(buffer), 1 << 20) // 2 // len(repeated) + 1
            )
            buffer[: len(data)] = data
            self.position += len(data)
            return len(data)

    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(Endless(), 1 << 16), "utf-8"))
    assert run_command([f"--endpoints={server.endpoint}", *PATIENT, *arguments]) == 3
    assert "standard input is too long" in capfd.readouterr().err

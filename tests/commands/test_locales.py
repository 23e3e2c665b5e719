"""Every program in a locale that is not UTF-8, with keys, paths and variables that it cannot spell."""

import hashlib
import json
import os
import pty
import shutil
import subprocess
import sys
import termios
from contextlib import contextmanager

import pytest

from etcdpy.client import Client
from etcdpy.state.cluster.ids import member_id
from etcdpy.testing.ports import free_ports
from tests.support.pki import Authority
from tests.support.programs import clean_environment, etcdpy_command
from tests.support.waiting import eventually

pytestmark = [pytest.mark.land, pytest.mark.skipif(sys.platform != "linux", reason="macOS is always UTF-8")]

WORD = "ключ-日本"
LATIN_WORD = "grün".encode("latin-1")
CTL = (sys.executable, "-m", "etcdpy.commands.ctl.main")
UTL = (sys.executable, "-m", "etcdpy.commands.utl.main")
STRICT = {"PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


@pytest.fixture(scope="module")
def latin1(tmp_path_factory):
    """The environment of a host with the locale en_US, which is ISO-8859-1."""
    directory = tmp_path_factory.mktemp("locales")
    command = ["localedef", "-f", "ISO-8859-1", "-i", "en_US", directory / "en_US"]
    if not shutil.which("localedef") or subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip("needs localedef and the sources of locales")
    return clean_environment(LC_ALL="en_US", LOCPATH=str(directory), **STRICT)


@pytest.fixture(params=["ascii", pytest.param("iso8859-1", marks=pytest.mark.land)])
def legacy(request):
    """Such an environment, in which Python's UTF-8 mode is turned off."""
    is_ascii = request.param == "ascii"
    variables = clean_environment(LC_ALL="C", **STRICT) if is_ascii else request.getfixturevalue("latin1")
    assert python(variables, "import sys; print(sys.getfilesystemencoding())") == request.param
    return variables


@pytest.fixture
def environment(legacy):
    return {name: value for name, value in legacy.items() if name != "PYTHONUTF8"}


@pytest.fixture
def directory(tmp_path):
    (tmp_path / WORD).mkdir()
    return tmp_path / WORD


def run(environment, *command, stdin=b""):
    done = subprocess.run(
        command, env=environment, input=stdin, capture_output=True, check=False, timeout=120
    )
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout.decode(errors="surrogateescape").strip()


def python(environment, source, *arguments):
    return run(environment, sys.executable, "-", *arguments, stdin=source.encode())


@contextmanager
def running(environment, endpoint, *arguments, **settings):
    """Run `etcdpy`, and yield its process and a client once it serves."""
    with subprocess.Popen([*etcdpy_command(), *arguments], env=environment) as process:
        try:
            with Client(endpoint, timeout=1, **settings) as probe:
                eventually(lambda: process.poll() is not None or probe.put("ready", ""), 60)
            assert process.poll() is None
            with Client(endpoint, timeout=30, **settings) as client:
                yield process, client
        finally:
            process.terminate()


def member_settings(directory):
    (directory / "archive").mkdir(exist_ok=True)
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    return {
        "name": WORD,
        "data-dir": f"{directory}/data",
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"{WORD}={peer}",
        "initial-cluster-token": WORD,
        "backup-url": f"file://{directory}/archive",
        "audit-log-path": f"{directory}/audit",
        "bcrypt-cost": 4,
    }


def member(environment, directory, **settings):
    flags = member_settings(directory)
    arguments = [f"--{name}={value}" for name, value in flags.items()]
    return running(environment, flags["listen-client-urls"], *arguments, **settings)


@pytest.mark.release
def test_a_member_reads_its_file_and_variables_as_utf8(environment, legacy, directory):
    settings = member_settings(directory)
    file = directory / "etcd.json"
    file.write_text(json.dumps(settings, ensure_ascii=False), "utf-8")
    variables = environment | {"ETCD_ROOT_PASSWORD": WORD}
    url = settings["listen-client-urls"]
    with running(variables, url, f"--config-file={file}", user="root", password=WORD) as (_, client):
        variables = legacy | {"ETCDCTL_ENDPOINTS": url, "ETCDCTL_USER": f"root:{WORD}"}
        python(variables, f"from etcdpy.client import Client; Client.from_env().put({WORD!r}, 'library')")
        assert client.get(WORD).value == b"library"
        members = run(
            environment,
            *CTL,
            f"--endpoints={url}",
            "--user=root",
            "member",
            "list",
            stdin=WORD.encode() + b"\n",
        )
        assert f", {WORD}, " in members
    assert {"data", "archive", "audit"} <= {path.name for path in directory.iterdir()}
    run(environment, *UTL, "verify", directory / "data")


@pytest.mark.release
@pytest.mark.parametrize("folder", [WORD, os.fsdecode(LATIN_WORD)], ids=ascii)
def test_the_tools_pass_bytes_on(environment, tmp_path, folder):
    directory = tmp_path / folder
    directory.mkdir()
    with member(environment, directory) as (_, client):
        variables = environment | {"ETCDCTL_ENDPOINTS": client.endpoints[0]}
        run(variables, *CTL, "put", f"/{WORD}/{WORD}", WORD)
        assert client.get(f"/{WORD}/{WORD}").value == WORD.encode()
        assert run(variables, *CTL, "lock", WORD, "printenv", "ETCD_LOCK_KEY").partition("/")[0] == WORD
        (directory / "keys.yaml").write_text(run(variables, *CTL, "dump", f"/{WORD}/"), "utf-8")
        client.delete(f"/{WORD}/{WORD}")
        run(variables, *CTL, "apply", "--yes", directory / "keys.yaml")
        assert client.get(f"/{WORD}/{WORD}").value == WORD.encode()
        assert str(directory) in run(variables, *CTL, "snapshot", "save", directory / "snapshot")
    run(environment, *UTL, "snapshot", "restore", directory / "snapshot", f"--data-dir={directory}/first")
    run(
        environment,
        *UTL,
        "backup",
        "restore",
        f"file://{directory}/archive",
        f"--data-dir={directory}/second",
    )
    assert (directory / "first/member").is_dir()
    assert (directory / "second/member").is_dir()


@pytest.mark.release
def test_the_proxies_pass_bytes_on(environment, directory):
    proxy, gateway = (f"127.0.0.1:{port}" for port in free_ports(2))
    with member(environment, directory) as (_, client):
        flags = (f"--endpoints={client.endpoints[0]}", f"--listen-addr={proxy}", f"--namespace={WORD}/")
        forwarding = (f"--endpoints={proxy}", f"--listen-addr={gateway}")
        with (
            running(environment, proxy, "grpc-proxy", "start", *flags, f"--data-dir={directory}/proxy"),
            running(environment | {WORD: WORD}, gateway, "gateway", "start", *forwarding) as (_, outside),
        ):
            outside.put(WORD, "through both")
        assert client.get(f"{WORD}/{WORD}").value == b"through both"


LIBRARIES = f"""
import asyncio, pathlib, sys
from etcdpy import embed
from etcdpy.client import AsyncClient
from etcdpy.testing.cluster import Cluster
from etcdpy.testing.servers import Servers

async def use_embedded():
    async with embed.member() as etcd, AsyncClient(etcd.client_urls) as client:
        await client.put({WORD!r}, {WORD!r})
        assert (await client.get({WORD!r})).value.decode() == {WORD!r}

asyncio.run(use_embedded())
flag = "--initial-cluster-token={WORD}"
with Servers() as servers, servers.single(flag) as etcd, etcd.client() as client:
    client.put({WORD!r}, {WORD!r})
    assert {WORD!r} in etcd.log
with Cluster(pathlib.Path(sys.argv[1]), 1, flags=[flag]) as cluster:
    assert {WORD!r} in cluster.members[0].log_tail(1000)
"""


@pytest.mark.release
def test_the_libraries_work_in_the_locale_of_their_program(legacy, directory):
    python(legacy | {"TMPDIR": str(directory)}, LIBRARIES, directory)


@pytest.mark.release
def test_a_client_finds_certificates_and_sockets(environment, legacy, directory):
    authority = Authority(directory)
    settings = member_settings(directory)
    url = settings["listen-client-urls"].replace("http", "https")
    settings |= {"listen-client-urls": f"{url},unix://{directory}/s", "advertise-client-urls": url}
    flags = [*(f"--{name}={value}" for name, value in settings.items()), *authority.server().server_flags]
    source = "from etcdpy.client import Client; Client.from_env().put('key', 'value')"
    with running(environment, f"unix://{directory}/s", *flags):
        python(legacy | {"ETCDCTL_ENDPOINTS": url, "ETCDCTL_CACERT": str(authority.ca)}, source)
        python(legacy | {"ETCDCTL_ENDPOINTS": f"unix://{directory}/s"}, source)


@pytest.mark.release
def test_a_name_must_be_utf8_but_a_token_need_not(directory):
    command = [*etcdpy_command(), "--check-config", f"--data-dir={directory}", b"--name=" + LATIN_WORD]
    done = subprocess.run(command, env=clean_environment(), capture_output=True, check=False)
    assert done.returncode == 1
    assert b"--name is not UTF-8" in done.stdout + done.stderr
    digest = hashlib.sha1(b"http://a:1" + LATIN_WORD).digest()
    assert member_id(["http://a:1"], os.fsdecode(LATIN_WORD)) == int.from_bytes(digest[:8])


@pytest.mark.release
def test_the_programs_refuse_a_legacy_encoding(legacy):
    for command in ((*etcdpy_command(), "--version"), (*CTL, "version"), (*UTL, "version")):
        done = subprocess.run(command, env=legacy, capture_output=True, check=False)
        assert (done.returncode, done.stdout) == (1, b"")
        assert b"set PYTHONUTF8=1" in done.stderr


def test_a_password_from_a_latin1_terminal_is_refused(latin1):
    variables = latin1 | {"PYTHONUTF8": "1", "ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_ports(1)[0]}"}
    assert b"must be UTF-8" in type_password(variables, "get", "a", "--user=root")


def type_password(environment, *arguments):
    """Run etcdpyctl on a terminal, type `LATIN_WORD` once the echo is off, and return the output."""
    keyboard, terminal = pty.openpty()
    options = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(
        ["setsid", "--wait", "--ctty", *CTL, *arguments], env=environment, **options
    ) as process:
        try:
            eventually(lambda: not termios.tcgetattr(terminal)[3] & termios.ECHO)
            os.write(keyboard, LATIN_WORD + b"\n")
            return process.communicate(timeout=60)[0]
        finally:
            os.close(keyboard)
            os.close(terminal)

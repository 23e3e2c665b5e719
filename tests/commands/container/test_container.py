"""The entry point of the container image, run as a normal process."""

import asyncio
import struct
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.commands.container import entry_point, volume_choice
from etcdpy.config.logs.logger import Logger
from etcdpy.proto import rpc_pb2 as pb
from tests.support.inprocess import configurations, run

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.server.interfaces.proposals import Result

pytestmark = pytest.mark.land

MODULE = (sys.executable, "-m", "etcdpy.commands.container")


def test_defaults_are_not_set_beside_a_flag_or_a_variable() -> None:
    environment = {"ETCD_LISTEN_CLIENT_URLS": "http://10.0.0.1:2379", "ETCD_ADVERTISE_CLIENT_URLS": ""}
    entry_point.set_defaults(["--data-dir=/data", "--name", "a"], environment)
    assert environment == {
        "ETCD_LISTEN_CLIENT_URLS": "http://10.0.0.1:2379",
        "ETCD_ADVERTISE_CLIENT_URLS": "http://0.0.0.0:2379",
    }


def test_empty_variable_causes_a_warning() -> None:
    environment = {"ETCD_LISTEN_CLIENT_URLS": "", "ETCD_DATA_DIR": ""}
    (warning,) = entry_point.find_empty_variables(["--data-dir=/data"], environment)
    assert warning.startswith("ETCD_LISTEN_CLIENT_URLS is empty")


@pytest.mark.parametrize(
    ("environment", "arguments", "is_refused"),
    [
        ({}, [], True),
        ({"ALLOW_NONE_AUTHENTICATION": "", "ETCD_LISTEN_CLIENT_URLS": ""}, [], True),
        ({}, ["--advertise-client-urls=http://127.0.0.1:1"], True),
        ({"ETCD_JOIN": "http://127.0.0.1:1", "ETCD_JOIN_PASSWORD": "x"}, [], True),
        ({"ETCD_CLIENT_CERT_AUTH": "true"}, [], True),  # the image's own address has no TLS
        ({"ALLOW_NONE_AUTHENTICATION": "yes"}, [], False),
        ({"ETCD_ROOT_PASSWORD": "secret"}, [], False),
        ({"ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}, [], False),
        ({}, ["--listen-client-urls", "http://127.0.0.1:1"], False),
    ],
)
def test_new_volume_is_open_only_on_request(tmp_path, monkeypatch, capfd, environment, arguments, is_refused):
    monkeypatch.setattr(embed, "run", lambda *_: 0)
    monkeypatch.setattr(cli, "main", cli.run_command)
    for check in ([], ["--check-config"]):
        monkeypatch.setattr(entry_point.os, "environ", dict(environment))
        assert entry_point.main([f"--data-dir={tmp_path}", *arguments, *check]) == int(is_refused)
        assert ("ALLOW_NONE_AUTHENTICATION=yes" in capfd.readouterr().err) == is_refused
    assert not list(tmp_path.iterdir())


def test_volume_with_data_needs_no_setting(tmp_path, monkeypatch):
    (config,) = configurations(tmp_path, 1)

    async def create_data():
        await (await embed.start(config, Logger.silent())).stop()

    run(create_data())
    monkeypatch.setattr(entry_point.os, "environ", {})
    assert entry_point.main([f"--data-dir={config.data_dir}", "--check-config"]) == 0


@pytest.fixture
def volumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a container's root, with a volume at `bitnami/etcd`."""
    (tmp_path / "bitnami/etcd").mkdir(parents=True)
    (tmp_path / "mounts").write_text(f"/dev/vda {tmp_path}/bitnami/etcd ext4 rw 0 0\n")
    for name, path in (("OWN", "own"), ("BITNAMI", "bitnami/etcd"), ("MOUNTS", "mounts")):
        monkeypatch.setattr(volume_choice, name, tmp_path / path)
    return tmp_path


@pytest.mark.parametrize(
    "obstacle",
    [
        "member",
        "etcdpyutl.tmp",
        "member.restored",
        "member.before-1",
        "restored/member",
        "salvaged",
        "no mount",
    ],
)
def test_bitnami_volume_is_used_only_without_other_data(volumes: Path, obstacle: str) -> None:
    environment: dict[str, str] = {}
    assert entry_point.choose_volume([], environment) == []
    assert environment.pop("ETCD_DATA_DIR") == f"{volumes}/bitnami/etcd/data"
    if obstacle == "no mount":
        (volumes / "mounts").write_text("")
    else:
        (volumes / "own" / obstacle).mkdir(parents=True)
    (warning,) = entry_point.choose_volume([], environment)
    assert "/bitnami/etcd/data" in warning
    assert environment == {"ETCD_DATA_DIR": f"{volumes}/own"}


def test_unreadable_volume_is_not_taken_for_empty(volumes: Path) -> None:
    (volumes / "own").symlink_to("own")  # unlike a mode, this also stops root
    directory, (warning,) = volume_choice.default_data_directory()
    assert directory == volumes / "own"
    assert "cannot be read" in warning


def test_empty_volume_above_the_bitnami_directory_causes_a_warning(volumes: Path) -> None:
    (volumes / "bitnami/etcd").rmdir()
    (volumes / "mounts").write_text(f"/dev/vda {volumes}/bitnami ext4 rw 0 0\n")
    directory, (warning,) = volume_choice.default_data_directory()
    assert directory == volumes / "own"
    assert "does not exist" in warning


def test_etcd_data_in_bitnami_volume_needs_an_import(
    volumes: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    data = volumes / "bitnami/etcd/data"
    (data / "member/snap").mkdir(parents=True)
    (data / "member/snap/db").write_bytes(struct.pack("<QH6xIII4068x", 0, 4, 0xED0CDAED, 2, 4096))
    monkeypatch.setattr(entry_point.cli, "main", lambda *_, **__: 0)
    for arguments in (["--data-dir", "/data"], ["--config-file=a"], ["--version"], ["etcd", "gateway"], []):
        monkeypatch.setattr(entry_point.os, "environ", {})
        assert entry_point.main(arguments) == (0 if arguments else 1)
    monkeypatch.undo()
    assert f"etcdpyutl import --from={data} --data-dir={data.parent}/etcdpy\n" in capsys.readouterr().err


@pytest.mark.release
def test_other_commands_are_executed() -> None:
    done = subprocess.run([*MODULE, "echo", "a", "b"], capture_output=True, text=True, check=True)
    assert done.stdout == "a b\n"
    missing = subprocess.run([*MODULE, "no-such-program"], capture_output=True, text=True, check=False)
    assert (missing.returncode, missing.stderr) == (127, "no-such-program: not found\n")
    forbidden = subprocess.run(
        MODULE, capture_output=True, text=True, check=False, env={"ALLOW_NONE_AUTHENTICATION": "no"}
    )
    assert forbidden.returncode == 1


def test_root_whose_stored_password_has_a_byte_order_mark_can_log_in(tmp_path: Path) -> None:
    async def scenario() -> None:
        (config,) = configurations(tmp_path, 1, bcrypt_cost=4)
        server = await embed.start(config, Logger.silent(), root_password="\ufeffsecret")
        try:
            for password, is_right in (("secret", True), ("\ufeffsecret", True), ("", False), ("s", False)):
                result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
                request = pb.AuthenticateRequest(name="root", password=password)
                server.api.authenticate(request, result.set_result)
                assert ((await result).error is None) == is_right
        finally:
            await server.stop()

    run(scenario())

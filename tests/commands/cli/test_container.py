"""The entry point of the container image, run as a normal process."""

from __future__ import annotations

import asyncio
import struct
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.commands import container, container_volume
from etcdpy.config.logs.logger import Logger, open_logger
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.cli.proposing import propose
from tests.support.client import Client, Refusal
from tests.support.inprocess import configurations, run
from tests.support.programs import Kind
from tests.support.server import Server
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.server.base.proposals import Result

MODULE = (sys.executable, "-m", "etcdpy.commands.container")


@pytest.mark.parametrize(
    ("environment", "password", "remaining"),
    [
        ({}, "", {}),
        ({"ETCD_ROOT_PASSWORD": "secret", "ETCD_NAME": "a"}, "secret", {"ETCD_NAME": "a"}),
        ({"ALLOW_NONE_AUTHENTICATION": "yes"}, "", {}),
        ({"ALLOW_NONE_AUTHENTICATION": "YES", "ETCD_ROOT_PASSWORD": "x"}, "x", {}),
        ({"ALLOW_NONE_AUTHENTICATION": "no", "ETCD_ROOT_PASSWORD": "x"}, "x", {}),
    ],
)
def test_variables_of_other_images_are_converted(
    environment: dict[str, str], password: str, remaining: dict[str, str]
) -> None:
    assert container.take_root_password(environment) == password
    assert environment == remaining


def test_defaults_are_not_set_beside_a_flag_or_a_variable() -> None:
    environment = {"ETCD_LISTEN_CLIENT_URLS": "http://10.0.0.1:2379", "ETCD_ADVERTISE_CLIENT_URLS": ""}
    container.set_defaults(["--data-dir=/data", "--name", "a"], environment)
    assert environment == {
        "ETCD_LISTEN_CLIENT_URLS": "http://10.0.0.1:2379",
        "ETCD_ADVERTISE_CLIENT_URLS": "http://0.0.0.0:2379",
    }


@pytest.mark.parametrize(
    ("environment", "warned"),
    [
        ({}, []),
        ({"ETCD_ROOT_PASSWORD": ""}, ["ETCD_ROOT_PASSWORD"]),
        ({"\ufeffETCD_ROOT_PASSWORD": "\r"}, ["ETCD_ROOT_PASSWORD"]),
        ({"ETCD_ROOT_PASSWORD_FILE": '""'}, ["ETCD_ROOT_PASSWORD_FILE"]),
        ({"ALLOW_NONE_AUTHENTICATION": ""}, ["ALLOW_NONE_AUTHENTICATION"]),
        ({"ETCD_ROOT_PASSWORD": "", "ALLOW_NONE_AUTHENTICATION": "yes"}, []),
        ({"ETCD_ROOT_PASSWORD": "", "ETCD_ROOT_PASSWORD_FILE": "file"}, []),
        ({"ETCD_LISTEN_CLIENT_URLS": "", "ETCD_DATA_DIR": ""}, ["ETCD_LISTEN_CLIENT_URLS"]),
    ],
)
def test_empty_variables_cause_warnings(environment: dict[str, str], warned: list[str]) -> None:
    warnings = container.find_empty_variables(["--data-dir=/data"], environment)
    assert [warning.split()[0] for warning in warnings] == warned


def test_empty_password_is_accepted_with_a_warning() -> None:
    done = subprocess.run(
        [*MODULE, "--version"], capture_output=True, text=True, check=True, env={"ETCD_ROOT_PASSWORD": ""}
    )
    assert "warning: ETCD_ROOT_PASSWORD is empty, so a new cluster has no authentication" in done.stderr


def test_password_is_read_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("from a file\n")
    assert container.take_root_password({"ETCD_ROOT_PASSWORD_FILE": str(file)}) == "from a file"
    file.write_text("\n")
    with pytest.raises(container.BadVariable, match="is empty"):
        container.take_root_password({"ETCD_ROOT_PASSWORD_FILE": str(file)})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_password_file_loses_its_byte_order_mark(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "password"
    file.write_bytes("grün \r\n".encode(encoding))
    assert container.take_root_password({"ETCD_ROOT_PASSWORD_FILE": f"{file}\r"}) == "grün "
    file.write_bytes("grün".encode("latin-1"))
    with pytest.raises(container.BadVariable, match=f"{file} is not UTF-8; save it"):
        container.take_root_password({"ETCD_ROOT_PASSWORD_FILE": str(file)})


def test_environment_file_from_windows_sets_the_password() -> None:
    environment = {"\ufeffETCD_ROOT_PASSWORD": "secret\r", "ALLOW_NONE_AUTHENTICATION": '"no"\r'}
    assert container.take_root_password(environment) == "secret"
    assert environment == {}


@pytest.mark.parametrize(
    ("environment", "text"),
    [
        ({"ALLOW_NONE_AUTHENTICATION": "no"}, "set ETCD_ROOT_PASSWORD"),
        ({"ETCD_ROOT_PASSWORD": "gr\udcfcn"}, "is not UTF-8"),
        ({"ALLOW_NONE_AUTHENTICATION": "perhaps"}, "it must be yes or no"),
        ({"ETCD_ROOT_PASSWORD": "a", "ETCD_ROOT_PASSWORD_FILE": "/b"}, "both set"),
        ({"ETCD_ROOT_PASSWORD_FILE": "/nowhere"}, "No such file"),
    ],
)
def test_invalid_variables_are_refused(environment: dict[str, str], text: str) -> None:
    with pytest.raises(container.BadVariable, match=text):
        container.take_root_password(environment)


@pytest.mark.cluster
@pytest.mark.parametrize("program", [(*MODULE, "etcd"), (sys.executable, "-m", "etcdpy")])
def test_root_password_enables_auth(tmp_path: Path, program: tuple[str, ...]) -> None:
    command = ("env", "ETCD_ROOT_PASSWORD=secret", *program)
    server = Server(Kind("container", command), tmp_path, ["--bcrypt-cost=4"])
    with server:
        for _ in range(2):
            with Client(server.endpoint) as client:
                refused = client.outcome(pb.PutRequest(key=b"a"))
                assert isinstance(refused, Refusal)
                assert "user name is empty" in refused.text
                token = client.ask(
                    pb.AuthenticateRequest(name="root", password="secret"), pb.AuthenticateResponse
                )
                assert token.token
            server.restart()
    assert "secret" not in server.log_path.read_text()


def test_dotenv_yields_to_the_service_and_warns_of_what_is_unused() -> None:
    given = {
        "ETCDPY_DOTENV": " ETCD_ROOT_PASSWORD ",
        "ETCDPY_DOTENV_UNUSED": "ETCD_BACKUP_URL\n ETCD_WAL_DIR",
        "ETCDPY_DOTENV_ETCD_ROOT_PASSWORD": "secret",
        "ETCD_WAL_DIR": "/wal",
    }
    for own, warned in (("", []), ("secret", []), ("other", ["ETCD_ROOT_PASSWORD"])):
        environment = dict(given)
        warnings = container.take_dotenv(environment, own)
        assert [warning.split()[0] for warning in warnings] == ["ETCD_BACKUP_URL", *warned]
        assert environment.get("ETCD_ROOT_PASSWORD") == (None if own else "secret")


@pytest.fixture
def volumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a container's root, with a volume at `bitnami/etcd`."""
    (tmp_path / "bitnami/etcd").mkdir(parents=True)
    (tmp_path / "mounts").write_text(f"/dev/vda {tmp_path}/bitnami/etcd ext4 rw 0 0\n")
    for name, path in (("OWN", "own"), ("BITNAMI", "bitnami/etcd"), ("MOUNTS", "mounts")):
        monkeypatch.setattr(container_volume, name, tmp_path / path)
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
    assert container.choose_volume([], environment) == []
    assert environment.pop("ETCD_DATA_DIR") == f"{volumes}/bitnami/etcd/data"
    if obstacle == "no mount":
        (volumes / "mounts").write_text("")
    else:
        (volumes / "own" / obstacle).mkdir(parents=True)
    (warning,) = container.choose_volume([], environment)
    assert "/bitnami/etcd/data" in warning
    assert environment == {"ETCD_DATA_DIR": f"{volumes}/own"}


def test_unreadable_volume_is_not_taken_for_empty(volumes: Path) -> None:
    (volumes / "own").symlink_to("own")  # unlike a mode, this also stops root
    directory, (warning,) = container_volume.default_data_directory()
    assert directory == volumes / "own"
    assert "cannot be read" in warning


def test_empty_volume_above_the_bitnami_directory_causes_a_warning(volumes: Path) -> None:
    (volumes / "bitnami/etcd").rmdir()
    (volumes / "mounts").write_text(f"/dev/vda {volumes}/bitnami ext4 rw 0 0\n")
    directory, (warning,) = container_volume.default_data_directory()
    assert directory == volumes / "own"
    assert "does not exist" in warning


def test_etcd_data_in_bitnami_volume_needs_an_import(
    volumes: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    data = volumes / "bitnami/etcd/data"
    (data / "member/snap").mkdir(parents=True)
    (data / "member/snap/db").write_bytes(struct.pack("<QH6xIII4068x", 0, 4, 0xED0CDAED, 2, 4096))
    monkeypatch.setattr(container.cli, "main", lambda *_, **__: 0)
    for arguments in (["--data-dir", "/data"], ["--config-file=a"], ["--version"], ["etcd", "gateway"], []):
        monkeypatch.setattr(container.os, "environ", {})
        assert container.main(arguments) == (0 if arguments else 1)
    monkeypatch.undo()
    assert f"etcdpyutl import --from={data} --data-dir={data.parent}/etcdpy\n" in capsys.readouterr().err


def test_other_commands_are_executed() -> None:
    done = subprocess.run([*MODULE, "echo", "a", "b"], capture_output=True, text=True, check=True)
    assert done.stdout == "a b\n"
    missing = subprocess.run([*MODULE, "no-such-program"], capture_output=True, text=True, check=False)
    assert (missing.returncode, missing.stderr) == (127, "no-such-program: not found\n")
    forbidden = subprocess.run(
        MODULE, capture_output=True, text=True, check=False, env={"ALLOW_NONE_AUTHENTICATION": "no"}
    )
    assert forbidden.returncode == 1


def test_members_of_a_new_cluster_create_one_root_user(tmp_path: Path) -> None:
    async def scenario() -> None:
        configs = configurations(tmp_path, 3, bcrypt_cost=4)
        starts = (embed.start(config, Logger.silent(), root_password="secret") for config in configs)
        servers = list(await asyncio.gather(*starts))
        try:
            await wait_until(lambda: all(server.member.state.auth.is_enabled for server in servers))
        finally:
            for server in servers:
                await server.stop()

    run(scenario())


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


def test_interrupted_setup_is_completed_but_disabled_auth_stays_disabled(tmp_path: Path) -> None:
    async def scenario() -> None:
        path = tmp_path / "log"
        log = open_logger((str(path),), "warn")
        (config,) = configurations(tmp_path, 1, bcrypt_cost=4)
        server = await embed.start(config, Logger.silent())
        # The state after a crash between the creation of the user and the enabling of auth.
        await propose(server, "auth_user_add", pb.AuthUserAddRequest(name="root", hashedPassword="eA=="))
        await propose(server, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root"))
        await server.stop()
        server = await embed.start(config, log, root_password="secret")
        assert server.member.state.auth.is_enabled
        assert "has no authentication" not in path.read_text()
        await propose(server, "auth_disable", pb.AuthDisableRequest())
        await server.stop()
        server = await embed.start(config, log, root_password="secret")
        assert not server.member.state.auth.is_enabled
        await server.stop()
        log.close()
        assert "a root password is set, but the existing cluster has no authentication" in path.read_text()

    run(scenario())

"""`ETCD_ROOT_PASSWORD` enables authentication in any cluster that has never had it."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack, nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.api.rpc.port.listeners import Listeners
from etcdpy.commands import cli
from etcdpy.config.image_variables import read_root_password, take_auth_variables
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.value_types import ConfigError
from etcdpy.operations import root_user
from etcdpy.operations.root_user import STAYS_DISABLED, WILL_ENABLE
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import LeaderChanged
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.member.member import Member
from etcdpy.server.startup.bootstrap import has_data
from etcdpy.state.auth import passwords
from etcdpy.state.cluster import Url
from etcdpy.testing.ports import free_ports
from tests.commands.cli.proposing import propose
from tests.support.client import Client, Refusal
from tests.support.inprocess import configurations, run
from tests.support.programs import Kind
from tests.support.server import Server

pytestmark = pytest.mark.land

PUT = ("put", pb.PutRequest(key=b"a"))
OTHER_HASH = passwords.encode_hash(passwords.hash_password(b"other", 4))
ADD_ROOT = ("auth_user_add", pb.AuthUserAddRequest(name="root", hashedPassword=OTHER_HASH))
GRANT_ROOT = ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root"))
ENABLED = [ADD_ROOT, GRANT_ROOT, ("auth_enable", pb.AuthEnableRequest())]
DISABLED = [*ENABLED, ("auth_disable", pb.AuthDisableRequest())]


def password_of(environment):
    password, unmet = read_root_password(take_auth_variables(environment))
    if unmet:
        raise unmet[0].refusal("there is no password")
    return password


def with_variables(config, **variables):
    return replace(config, unmet=read_root_password(variables)[1])


async def use(config, requests):
    """Give a member data, without a root password."""
    server = await embed.start(config, Logger.silent())
    for kind, request in requests:
        await propose(server, kind, request)
    await server.stop()


async def start_together(stack, configs, root_passwords):
    starts = (
        embed.start(config, Logger.silent(), root_password=password)
        for config, password in zip(configs, root_passwords, strict=True)
    )
    servers = await asyncio.gather(*starts)
    for server in servers:
        stack.push_async_callback(server.stop)
    return servers


def is_root_password(server, password):
    """Raises AuthNotEnabled if the member serves without a login."""
    return passwords.password_matches(password, server.member.state.auth.password_hash_of("root"))


@pytest.fixture
def config(tmp_path):
    return configurations(tmp_path, 1, bcrypt_cost=4)[0]


@pytest.fixture(scope="module")
def data_dirs(tmp_path_factory):
    """The data of an open store, and of one with a login."""
    configs = [configurations(tmp_path_factory.mktemp("data"), 1)[0] for _ in range(2)]
    for config, requests in zip(configs, ([PUT], ENABLED), strict=True):
        run(use(config, requests))
    return [config.data_dir for config in configs]


@pytest.fixture
def served_open(monkeypatch):
    """Record, for each client port that opens, whether its member lacks authentication at that moment."""
    seen = []
    start = Listeners.start
    serve = embed.Server._serve
    servers = {}

    async def note_server(server):
        servers[asyncio.current_task()] = server
        await serve(server)

    async def note_port(listeners):
        seen.append(not servers[asyncio.current_task()].member.state.auth.is_enabled)
        await start(listeners)

    monkeypatch.setattr(embed.Server, "_serve", note_server)
    monkeypatch.setattr(Listeners, "start", note_port)
    return seen


@pytest.mark.parametrize(
    ("environment", "password"),
    [
        ({}, ""),
        ({"ALLOW_NONE_AUTHENTICATION": "yes"}, ""),
        ({"ALLOW_NONE_AUTHENTICATION": "YES", "ETCD_ROOT_PASSWORD": "x"}, "x"),
        ({"ALLOW_NONE_AUTHENTICATION": "yes", "ETCD_ROOT_PASSWORD": ""}, ""),
        ({"ALLOW_NONE_AUTHENTICATION": "yes", "ETCD_ROOT_PASSWORD_FILE": os.devnull}, ""),
        ({"ETCD_ROOT_PASSWORD": "x\r", "ALLOW_NONE_AUTHENTICATION": "no\r"}, "x"),
    ],
)
def test_variables_are_read_and_removed(environment, password):
    environment["ETCD_NAME"] = "a"
    assert password_of(environment) == password
    assert environment == {"ETCD_NAME": "a"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_password_file_loses_its_byte_order_mark(tmp_path, encoding):
    file = tmp_path / "password"
    file.write_bytes("\r\ngrün\r\n  \r\n".encode(encoding))
    assert password_of({"ETCD_ROOT_PASSWORD_FILE": f"{file}\r", "ETCD_ROOT_PASSWORD": ""}) == "grün"


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"gr\xfcn", "is not UTF-8; save it"),
        (b" \n", "is empty"),
        (b"# root\nhunter2\n", "has 2 lines of text"),
        (b"hunter2 \r\n", "has white space around it"),
        (b'"hunter2"\n', "has quotes around it"),
    ],
)
def test_an_unclear_password_file_is_refused(tmp_path, content, text):
    file = tmp_path / "password"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=f"{file} {text}") as caught:
        password_of({"ETCD_ROOT_PASSWORD_FILE": str(file)})
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("environment", "text"),
    [
        ({"ETCD_ROOT_PASSWORD": ""}, "ETCD_ROOT_PASSWORD is empty"),
        ({"ETCD_ROOT_PASSWORD": '""'}, "ETCD_ROOT_PASSWORD is empty"),
        ({"ETCD_ROOT_PASSWORD": "\ufeff\r"}, "ETCD_ROOT_PASSWORD is empty"),
        ({"ETCD_ROOT_PASSWORD_FILE": "/nowhere", "ALLOW_NONE_AUTHENTICATION": "yes"}, "No such file"),
        ({"ETCD_ROOT_PASWORD": "x"}, "did you mean ETCD_ROOT_PASSWORD"),
        ({"ETCD_ROOT_PASSWORD_FILE": ""}, "ETCD_ROOT_PASSWORD_FILE is empty"),
        ({"ALLOW_NONE_AUTHENTICATION": "no"}, "set ETCD_ROOT_PASSWORD"),
        ({"ETCD_ROOT_PASSWORD": "gr\udcfcn"}, "is not UTF-8"),
        ({"ETCD_ROOT_PASSWORD": "x\rETCD_NAME=a\r"}, "contains further variables"),
        ({"ETCD_ROOT_PASSWORD": "x" * 73}, "longer than 72 bytes"),
        ({"ETCD_ROOT_PASSWORD": "a", "ETCD_ROOT_PASSWORD_FILE": "/b"}, "both set"),
        ({"ETCD_ROOT_PASSWORD_FILE": "/nowhere"}, "No such file"),
    ],
)
def test_an_unusable_password_is_an_error_unless_the_data_has_a_login(
    data_dirs, tmp_path, monkeypatch, capsys, environment, text
):
    for data_dir in (tmp_path, *data_dirs):
        monkeypatch.setattr(os, "environ", dict(environment))
        is_refused = data_dir != data_dirs[-1]
        assert cli.run_command(["--check-config", f"--data-dir={data_dir}"]) == int(is_refused)
        assert (text in capsys.readouterr().err.partition("error: ")[2]) == is_refused


def test_allow_none_must_be_yes_or_no(monkeypatch, capsys):
    monkeypatch.setenv("ALLOW_NONE_AUTHENTICATION", "perhaps")
    assert cli.run_command(["--check-config"]) == 1
    assert "it must be yes or no" in capsys.readouterr().err


@pytest.mark.release
@pytest.mark.parametrize("requests", [[PUT], DISABLED, ENABLED], ids=["open", "disabled", "enabled"])
def test_member_with_data_serves_without_its_password_only_with_a_login(config, served_open, requests):
    async def scenario():
        await use(config, requests)
        served_open.clear()
        await use(with_variables(config, ETCD_ROOT_PASSWORD_FILE="/nowhere"), [])

    with nullcontext() if requests is ENABLED else pytest.raises(ConfigError, match="full access"):
        run(scenario())
    assert served_open == ([False] if requests is ENABLED else [])


def test_member_with_data_needs_no_file_of_its_first_start(data_dirs, capsys):
    check = ["--check-config", f"--data-dir={data_dirs[-1]}"]
    discovery = ["--discovery-endpoints=127.0.0.1:1", "--discovery-token=a", "--discovery-cacert=/nowhere"]
    for flags in (["--join=http://127.0.0.1:1", "--join-password-file=/nowhere"], discovery):
        assert cli.run_command([*check, *flags]) == 0, capsys.readouterr().err


@pytest.mark.release
def test_member_learns_of_the_login_by_catching_up(tmp_path, served_open):
    async def scenario():
        *others, behind = configurations(tmp_path, 3, bcrypt_cost=4)
        async with AsyncExitStack() as stack:
            await start_together(stack, [*others, behind], [""] * 3)
        async with AsyncExitStack() as stack:
            await start_together(stack, others, ["secret"] * 2)
            await start_together(stack, [with_variables(behind, ETCD_ROOT_PASSWORD="")], [""])

    run(scenario())
    assert served_open == [True] * 3 + [False] * 3


@pytest.mark.release
@pytest.mark.patches
def test_founders_without_the_password_give_a_quorum_to_the_one_that_has_it(
    tmp_path, served_open, monkeypatch
):
    async def scenario():
        configs = configurations(tmp_path, 3, bcrypt_cost=4)
        closed = [with_variables(config, ALLOW_NONE_AUTHENTICATION="no") for config in configs]
        async with AsyncExitStack() as stack:
            await start_together(stack, closed, ["secret", "", ""])

    monkeypatch.setattr(root_user, "LOGIN_WAIT_S", 60)
    run(scenario())
    assert served_open == [False] * 3


@pytest.mark.release
@pytest.mark.patches
@pytest.mark.parametrize("password", ["", "secret"])
def test_joiner_without_its_password_serves_only_with_a_login(tmp_path, served_open, monkeypatch, password):
    async def scenario():
        first, other = (
            replace(config, initial_cluster=f"{config.name}={config.listen_peer_urls[0]}")
            for config in configurations(tmp_path, 2, bcrypt_cost=4, strict_reconfig_check=False)
        )
        async with AsyncExitStack() as stack:
            (server,) = await start_together(stack, [first], [password])
            joiner = replace(other, join=tuple(map(Url, server.client_urls)), join_password=password)
            with nullcontext() if password else pytest.raises(ConfigError, match="full access"):
                await start_together(stack, [with_variables(joiner, ETCD_ROOT_PASSWORD="")], [""])
            await propose(server, *PUT)  # a refused member has not become a voter, so the quorum stays

    monkeypatch.setattr(root_user, "LOGIN_WAIT_S", 0)
    run(scenario())
    assert served_open == ([False, False] if password else [True])


def test_joiner_without_its_password_founds_no_cluster(config):
    own = (Url(f"http://127.0.0.1:{free_ports(1)[0]}"),)
    urls = dict.fromkeys(("join", "listen_client_urls", "advertise_client_urls"), own)
    founder = replace(config, **urls, explicit=frozenset(["initial-cluster"]))
    with pytest.raises(ConfigError, match="full access"):
        run(use(with_variables(founder, ETCD_ROOT_PASSWORD=""), []))
    assert not has_data(config)


@pytest.mark.release
@pytest.mark.parametrize(
    "requests",
    [
        pytest.param([PUT], id="keys"),
        pytest.param([ADD_ROOT, GRANT_ROOT], id="root with another password"),
        pytest.param(
            [("auth_user_add", pb.AuthUserAddRequest(name="root", options={"no_password": True}))],
            id="root without a password",
        ),
        pytest.param([("auth_role_add", pb.AuthRoleAddRequest(name=name)) for name in "abc"], id="roles"),
    ],
)
def test_existing_data_gets_authentication(config, requests):
    async def scenario():
        await use(config, requests)
        async with AsyncExitStack() as stack:
            (server,) = await start_together(stack, [config], ["secret"])
            assert is_root_password(server, "secret")

    run(scenario())


@pytest.mark.release
def test_cluster_with_authentication_keeps_its_password(config):
    async def scenario():
        await use(config, ENABLED)
        async with AsyncExitStack() as stack:
            (server,) = await start_together(stack, [config], ["secret"])
            assert is_root_password(server, "other")

    run(scenario())


@pytest.mark.release
def test_disabled_authentication_stays_disabled(config):
    lines = []

    async def scenario():
        await use(config, DISABLED)
        log = Logger(Level.WARN, [SimpleNamespace(write=lines.append)])
        server = await embed.start(config, log, root_password="secret")
        await server.stop()
        assert not server.member.state.auth.is_enabled

    run(scenario())
    assert STAYS_DISABLED.encode() in b"".join(lines)


@pytest.mark.release
@pytest.mark.parametrize("given", [["a", "a", "a"], ["a", "b", "c"]])
def test_members_that_start_together_agree_before_they_serve(tmp_path, served_open, given):
    async def scenario():
        async with AsyncExitStack() as stack:
            servers = await start_together(stack, configurations(tmp_path, 3, bcrypt_cost=4), given)
            assert any(all(is_root_password(server, one) for server in servers) for one in given)

    run(scenario())
    assert served_open == [False] * 3


@pytest.mark.release
def test_members_that_join_an_open_cluster_together_enable_authentication(tmp_path, served_open):
    async def scenario():
        first, *others = (
            replace(config, initial_cluster=f"{config.name}={config.listen_peer_urls[0]}")
            for config in configurations(tmp_path, 3, bcrypt_cost=4, strict_reconfig_check=False)
        )
        async with AsyncExitStack() as stack:
            (server,) = await start_together(stack, [first], [""])
            await propose(server, *PUT)
            urls = tuple(map(Url, server.client_urls))
            await start_together(stack, [replace(config, join=urls) for config in others], ["secret"] * 2)
            assert is_root_password(server, "secret")

    run(scenario())
    assert served_open == [True, False, False]


@pytest.mark.patches
def test_lost_proposals_are_repeated(config, monkeypatch):
    propose_internal = Member.propose_internal
    lost = set()

    def lose_each_kind_once(member, kind, message, *done):
        if kind.startswith("auth_") and kind not in lost:
            lost.add(kind)
            done[0](Result(error=LeaderChanged()))
        else:
            propose_internal(member, kind, message, *done)

    async def scenario():
        async with AsyncExitStack() as stack:
            (server,) = await start_together(stack, [config], ["secret"])
            assert is_root_password(server, "secret")

    monkeypatch.setattr(Member, "propose_internal", lose_each_kind_once)
    run(scenario())
    assert len(lost) == 3


@pytest.mark.parametrize(
    ("requests", "flags", "expected"),
    [
        (None, [], []),
        (None, ["--join=http://127.0.0.1:1"], [WILL_ENABLE]),
        ([PUT], [], [WILL_ENABLE]),
        (ENABLED, [], []),
        (DISABLED, [], [STAYS_DISABLED]),
    ],
)
def test_check_says_what_the_password_will_do(config, monkeypatch, capsys, requests, flags, expected):
    if requests is not None:
        run(use(config, requests))
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "secret")
    assert cli.run_command(["--check-config", f"--data-dir={config.data_dir}", *flags]) == 0
    printed = capsys.readouterr().err
    assert [text for text in (WILL_ENABLE, STAYS_DISABLED) if text in printed] == expected


@pytest.mark.release
@pytest.mark.parametrize("module", ["etcdpy.commands.container", "etcdpy"])
def test_variable_closes_the_store_of_a_process(tmp_path, monkeypatch, capsys, module):
    program = (sys.executable, "-m", module)
    with Server(Kind("open", program), tmp_path) as server, Client(server.endpoint) as client:
        client.ask(pb.PutRequest(key=b"a"), pb.PutResponse)
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "secret")  # for a check beside the running member
        assert cli.run_command(["--check-config", f"--data-dir={server.data_directory}"]) == 0
        assert WILL_ENABLE in capsys.readouterr().err
    kind = Kind("closed", ("env", "ETCD_ROOT_PASSWORD=secret", *program))
    with Server(kind, tmp_path, ["--bcrypt-cost=4"]) as server, Client(server.endpoint) as client:
        refused = client.outcome(pb.RangeRequest(key=b"a"))
        assert isinstance(refused, Refusal)
        assert "user name is empty" in refused.text
        login = client.ask(pb.AuthenticateRequest(name="root", password="secret"), pb.AuthenticateResponse)
        assert login.header.revision == 2
    assert "secret" not in server.log_path.read_text()

"""A member of `docker-compose.yml`, without a container. tests/docker runs it on a real engine."""

import asyncio
import os
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.commands import container_certificates
from etcdpy.commands.container import compose, entry_point, legacy
from etcdpy.commands.container.compose import ComposeMember
from etcdpy.commands.container_convert import store_peer_url
from etcdpy.config.logs.logger import Logger
from etcdpy.config.sources import load
from etcdpy.config.validation import check
from etcdpy.config.value_types import ConfigError
from etcdpy.operations.join.founding import founding_cluster
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import passwords
from etcdpy.state.cluster import MemberRecord
from tests.commands.cli.proposing import propose
from tests.support.inprocess import configurations, run

pytestmark = pytest.mark.land

PUBLIC = {"ETCDPY_PUBLISH_IP": "0.0.0.0"}
CERTIFICATES = {"ETCD_CLIENT_CERT_AUTH": "true"}


@pytest.fixture
def config(tmp_path):
    """The settings of a member whose peer URL has no TLS, as in a plain cluster of 0.9.0."""
    return configurations(tmp_path, 1, bcrypt_cost=4)[0]


@pytest.fixture
def prepare(config, tmp_path, monkeypatch):
    """Return a function that loads the settings as the entry point does, and returns them."""
    monkeypatch.setattr(legacy, "fetch_members", lambda *_, **__: ())
    monkeypatch.setattr(legacy, "MOUNT", tmp_path / "secure/m1")
    monkeypatch.setattr(compose, "_become_member_user", lambda _: None)

    def load_and_prepare(variables, *, is_check=False):
        environment = {
            "ETCDPY_MEMBERS": "m1,m2,m3,m4",
            "ETCDPY_PUBLISH_IP": "127.0.0.1",
            "ETCD_NAME": "m1",
            "ETCD_DATA_DIR": str(config.data_dir),
            "ETCD_BCRYPT_COST": "4",
            **variables,
        }
        member = ComposeMember(environment, is_check=is_check)
        member.drop_join_password(environment)
        entry_point.set_defaults([], environment, member.defaults())
        loaded = load([], environment, [])
        check(loaded)
        member.prepare(loaded)
        return loaded

    return load_and_prepare


def start(config, password="", requests=()):
    """Run a member once, and return the hash of root's password."""

    async def serve():
        server = await embed.start(config, Logger.silent(), root_password=password)
        for kind, request in requests:
            await propose(server, kind, request)
        hashed = server.member.state.auth.password_hash_of("root") if password else b""
        hashes.append(hashed)
        await server.stop()

    hashes = []
    run(serve())
    return hashes[0]


def test_new_member_has_mutual_tls_with_its_peers_and_plain_clients(prepare):
    config = prepare({"ETCD_CLIENT_CERT_AUTH": "false"})
    assert config.initial_cluster == "m1=https://m1:2380,m2=https://m2:2380,m3=https://m3:2380"
    assert config.join == tuple(f"http://m{number}:2379" for number in (1, 2, 3, 4))
    assert config.peer_client_cert_auth
    assert config.peer_cert_allowed_cn == ("etcdpy member",)


def test_projects_create_different_clusters(prepare):
    assert len({founding_cluster(prepare({"ETCDPY_PROJECT": name})).id for name in ("one", "other")}) == 2


@pytest.mark.parametrize(
    ("setting", "schemes"),
    [("", ["http"]), ("True", ["https"]), ("optional", ["http", "https"]), ("false", ["http", "https"])],
)
def test_client_tls_is_one_switch(prepare, setting, schemes):
    config = prepare({"ETCDPY_TLS": setting})
    assert [url.scheme for url in config.listen_client_urls] == schemes
    assert config.advertise_client_urls == (f"{schemes[0]}://m1:2379",)


@pytest.mark.parametrize(
    ("variables", "complaint"),
    [
        ({"ETCDPY_TLS": "ture"}, "must be true or optional"),
        ({"ETCD_NAME": "m5"}, "add m5"),
        (CERTIFICATES, "needs ETCDPY_TLS=true"),
        (CERTIFICATES | {"ETCDPY_TLS": "optional"}, "needs ETCDPY_TLS=true"),
        (PUBLIC, "full access"),
        (PUBLIC | {"ETCDPY_TLS": "true"}, "full access"),
        (PUBLIC | {"ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}, "full access"),
    ],
)
def test_bad_settings_are_refused(prepare, variables, complaint):
    with pytest.raises(ConfigError, match=complaint):
        prepare(variables)


@pytest.mark.parametrize(
    "variables",
    [
        {"ETCDPY_PUBLISH_IP": "[::1]"},
        PUBLIC | {"ETCD_ROOT_PASSWORD": "secret"},
        PUBLIC | {"ALLOW_NONE_AUTHENTICATION": "yes"},
        PUBLIC | CERTIFICATES | {"ETCDPY_TLS": "true"},
    ],
)
def test_protected_address_is_accepted(prepare, variables):
    assert prepare(variables).name == "m1"


@pytest.mark.parametrize(
    ("shell", "dotenv", "used"),
    [("", None, None), ("set:", None, ""), ("set:a", None, "a"), ("set:a", "b", "b")],
)
def test_password_of_the_shell_yields_to_dotenv(shell, dotenv, used):
    environment = {"ETCDPY_SHELL_PASSWORD": shell} | ({"ETCD_ROOT_PASSWORD": dotenv} if dotenv else {})
    compose.take_shell_password(environment)
    assert environment == ({} if used is None else {"ETCD_ROOT_PASSWORD": used})


def test_second_password_of_root_is_ignored(prepare):
    both = {"ETCD_ROOT_PASSWORD": "new", "ETCD_JOIN_PASSWORD": "old"}
    assert not prepare(both).join_password
    assert prepare(both | {"ETCD_JOIN_USER": "joiner"}).join_password == "old"


@pytest.mark.release
def test_plain_member_of_0_9_0_starts_as_before_and_only_the_check_refuses(prepare, config):
    start(config)
    loaded = prepare(PUBLIC)
    assert loaded.listen_peer_urls == ("http://0.0.0.0:2380",)
    assert loaded.peer_trusted_ca_file
    with pytest.raises(ConfigError, match="full access"):
        prepare(PUBLIC, is_check=True)
    start(config, "secret")
    assert prepare(PUBLIC, is_check=True).name == "m1"


@pytest.mark.parametrize(
    ("urls", "scheme"),
    [
        ("", "https"),
        ("http://m1:2380 https://m2:2380", "http"),
        ("https://m1:2380 http://m2:2380", "https"),
        ("https://m2:2380 http://m3:2380", "http"),
        ("https://m2:2380 https://m3:2380", "https"),
    ],
)
def test_member_without_data_takes_the_scheme_that_the_others_dial(urls, scheme):
    records = [MemberRecord(number, (url,)) for number, url in enumerate(urls.split(), 1)]
    assert legacy.choose_peer_scheme("m1", records) == scheme


@pytest.mark.release
def test_edited_password_replaces_the_stored_one_but_a_restart_does_not(config):
    config = replace(config, follows_root_password=True)
    start(config, "first")
    assert passwords.password_matches("second", start(config, "second"))
    by_hand = passwords.hash_password(b"by hand", 4)
    request = pb.AuthUserChangePasswordRequest(name="root", hashedPassword=passwords.encode_hash(by_hand))
    start(config, "second", [("auth_user_change_password", request)])
    assert start(config, "second") == by_hand


@pytest.mark.release
def test_outdated_password_of_0_9_0_does_not_come_back(prepare, config):
    stored = start(config, "current")
    assert start(config, "outdated") == stored  # as on hosts
    assert prepare({"ETCD_ROOT_PASSWORD": "outdated"}).follows_root_password
    assert start(replace(config, follows_root_password=True), "outdated") == stored


def test_plain_volume_is_refused_unless_it_was_used_after_the_secure_ones(
    prepare, config, tmp_path, monkeypatch
):
    secure = tmp_path / "secure"
    secure.mkdir()

    def issue():
        assert container_certificates.main([str(secure), "--members=m1", f"--user={os.getuid()}"]) == 0

    def assert_refused():
        with pytest.raises(ConfigError, match="empty or outdated"):
            prepare({})

    issue()
    issue()
    prepare({})
    (secure / "root.password").write_text("secret")
    os.utime(secure / "m1/server.pem", (1000, 1000))
    issue()
    assert_refused()
    prepare({"ETCDPY_VOLUME_PREFIX": "secure-"})
    start(config)
    issue()
    prepare({})

    for log in config.data_dir.glob("member/wal/*.wal"):
        os.utime(log, (2000, 2000))
    monkeypatch.setenv("ETCDPY_VOLUME_PREFIX", "secure-")
    issue()
    assert_refused()


def test_files_that_are_handed_over_are_only_the_data_and_the_archive(config, tmp_path):
    archive = tmp_path / "backup"
    own = [archive / "0123456789abcdef/log/1", archive / "probe", config.data_dir / "member/snap/db"]
    for file in (*own, archive / "photos/cat.jpg"):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    found = set(compose._own_files(replace(config, backup_url=archive.as_uri())))
    assert {path for path in found if path.is_file()} == set(own)
    assert archive in found


def test_conversion_needs_the_right_password_and_all_members(config, monkeypatch):
    monkeypatch.setattr(legacy, "PEER_PORT", config.listen_peer_urls[0].port)

    async def convert():
        server = await embed.start(config, Logger.silent(), root_password="secret")
        try:
            joining = replace(config, join=config.advertise_client_urls)
            with pytest.raises(ConfigError, match="current password of root"):
                await store_peer_url(joining, "outdated", ["m0"])
            with pytest.raises(ConfigError, match="m0 would be cut off"):
                await store_peer_url(joining, "secret", ["m1"])
            for _ in range(2):
                await store_peer_url(joining, "secret", ["m0"])
            (record,) = await asyncio.to_thread(legacy.fetch_members, "127.0.0.1", is_secure=False)
            assert record.peer_urls == ("https://m0:2380",)
        finally:
            await server.stop()

    run(convert())

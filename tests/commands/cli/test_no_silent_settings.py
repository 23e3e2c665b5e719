"""Each setting of a member takes effect, or a warning says why it does not."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from etcdpy import embed
from etcdpy.api.callbacks import result_of
from etcdpy.api.v2.extension import encode_entry
from etcdpy.commands import cli
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.state.cluster import Url
from tests.commands.cli.proposing import propose
from tests.support.inprocess import configurations, run
from tests.support.pki import Authority

OPEN = "a root password is set, but the existing cluster has no authentication"
HTTPS = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1"
PEER_HTTPS = "--listen-peer-urls=https://127.0.0.1:2 --peer-auto-tls"


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Return a function that runs `--check-config`, and returns its warnings and errors."""
    monkeypatch.chdir(tmp_path)

    def findings(flags=""):
        cli.main(["--check-config", *flags.split()])
        return capsys.readouterr().err

    return findings


async def start_once(config, **settings):
    """Start and stop a member. Return whether it required a login, and its warnings."""
    lines = []
    log = Logger(Level.WARN, [SimpleNamespace(write=lines.append)])
    server = await embed.start(replace(config, **settings), log)
    await server.stop()
    return server.member.state.auth.is_enabled, b"".join(lines).decode()


@pytest.mark.parametrize(
    ("flags", "needed"),
    [
        ("--audit-log-level=writes", "--audit-log-path=-"),
        ("--audit-log-maxsize=1 --audit-log-path=-", "--audit-log-path=audit"),
        ("--auto-compaction-mode=revision", "--auto-compaction-retention=5"),
        ("--compact-hash-check-time=1s", "--feature-gates=CompactHashCheck=true"),
        ("--backup-interval=1s", "--backup-url=./backup"),
        ("--refuse-empty-bootstrap", "--backup-url=./backup"),
        ("--auth-token=simple,ttl=1m", "--auth-token=simple"),
        ("--join-user=ann", "--join=http://127.0.0.1:1"),
        ("--discovery-dial-timeout=1s", "--discovery-endpoints=127.0.0.1:1 --discovery-token=a"),
        ("--auto-tls", HTTPS),
        ("--tls-min-version=TLS1.3", PEER_HTTPS),
        (f"--client-cert-allowed-hostname=a --auto-tls {HTTPS}", "--client-cert-auth"),
        (f"--peer-cert-allowed-cn=a {PEER_HTTPS}", "--peer-client-cert-auth"),
        ("--log-rotation-config-json={}", "--enable-log-rotation --log-outputs=log"),
        ("--distributed-tracing-sampling-rate=1", "--enable-distributed-tracing"),
        ("--metrics=extended", "--metrics=extensive"),
        ("--raft-read-timeout=1s", "--raft-read-timeout=9s"),
    ],
)
def test_flag_without_effect_causes_a_warning(check, flags, needed):
    assert f"warning: {flags.partition('=')[0]} has no effect" in check(flags)
    assert "no effect" not in check(f"{flags} {needed}")


def test_obsolete_flag_causes_a_warning(check):
    assert "--config has no effect" in check("--config=etcd.yml")


def test_check_covers_the_password_and_the_audit_file(check, monkeypatch):
    monkeypatch.setenv("ALLOW_NONE_AUTHENTICATION", "no")
    findings = check("--audit-log-path=.")
    assert "error: ALLOW_NONE_AUTHENTICATION does not allow" in findings
    assert "error: --audit-log-path" in findings


def test_bitnami_debug_sets_the_default_level(monkeypatch):
    monkeypatch.setenv("BITNAMI_DEBUG", "true")
    assert cli.load_settings([], []).log_level == "debug"
    assert cli.load_settings(["--log-level=warn"], []).log_level == "warn"


def test_existing_cluster_only_warns(tmp_path):
    async def scenario():
        (config,) = configurations(tmp_path, 1, bcrypt_cost=4)
        with pytest.raises(embed.ConfigError, match="no password"):
            await start_once(config, root_password_error="no password")
        _, warnings = await start_once(config, audit_log_level="all", force_new_cluster=True)
        assert "--audit-log-level has no effect" in warnings
        assert "--force-new-cluster has no effect" in warnings
        _, warnings = await start_once(config, root_password_error="no password")
        assert "no password" in warnings
        needs_login, warnings = await start_once(config, initial_root_password="secret")
        assert (needs_login, OPEN in warnings) == (False, True)

    run(scenario())


def test_interrupted_first_start_ends_with_authentication(tmp_path):
    async def scenario():
        (config,) = configurations(tmp_path, 1, bcrypt_cost=4)
        with pytest.raises(embed.StartFailed):
            await start_once(config, initial_root_password="too long for bcrypt" * 4)
        with (
            patch.object(embed.Server, "_create_root_user", side_effect=InterruptedError),
            pytest.raises(InterruptedError),
        ):
            await start_once(config, initial_root_password="secret")
        with pytest.raises(embed.ConfigError):
            await start_once(config, root_password_error="no password")
        needs_login, _ = await start_once(config, initial_root_password="secret")
        assert needs_login
        assert not list(tmp_path.rglob("root-user-pending"))

    run(scenario())


async def put_v2_key(server):
    encode = partial(encode_entry, Request(Method="PUT", Path="/1/a", Val="b"))
    assert (await result_of(partial(server.member.propose_entry, encode))).error is None


@pytest.mark.parametrize(
    "use",
    [
        pytest.param(lambda server: propose(server, "put", pb.PutRequest(key=b"a")), id="key"),
        pytest.param(
            lambda server: propose(server, "lease_grant", pb.LeaseGrantRequest(ID=1, TTL=600)), id="lease"
        ),
        pytest.param(put_v2_key, id="v2 key"),
    ],
)
def test_late_founder_locks_nobody_out(tmp_path, use):
    async def scenario():
        *early, late = configurations(tmp_path, 3, bcrypt_cost=4)
        servers = await asyncio.gather(*(embed.start(config, Logger.silent()) for config in early))
        try:
            await use(servers[0])
            needs_login, warnings = await start_once(late, initial_root_password="secret")
            assert (needs_login, OPEN in warnings) == (False, True)
        finally:
            for server in servers:
                await server.stop()

    run(scenario())


@pytest.mark.parametrize("no_password", [False, True])
def test_outdated_password_does_not_stop_a_join_with_a_certificate(tmp_path, no_password):
    authority = Authority(tmp_path / "pki")
    identity = authority.member("root")
    tls = {
        "cert_file": str(identity.cert),
        "key_file": str(identity.key),
        "trusted_ca_file": str(authority.ca),
    }
    https = (Url("https://127.0.0.1:0"),)

    async def scenario():
        first, second = (
            replace(
                config,
                listen_client_urls=https,
                advertise_client_urls=https,
                initial_cluster=f"{config.name}={config.listen_peer_urls[0]}",
            )
            for config in configurations(tmp_path, 2, bcrypt_cost=4, client_cert_auth=True, **tls)
        )
        server = await embed.start(first, Logger.silent())
        try:
            root = pb.AuthUserAddRequest(name="root", password="secret", options={"no_password": no_password})
            await propose(server, "auth_user_add", root)
            await propose(
                server, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root")
            )
            await propose(server, "auth_enable", pb.AuthEnableRequest())
            urls = tuple(map(Url, server.client_urls))
            needs_login, warnings = await start_once(second, join=urls, initial_root_password="outdated")
            assert needs_login
            assert "refuses the root password" in warnings
        finally:
            await server.stop()

    run(scenario())

"""Each setting of a member takes effect, or a warning says why it does not."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster import Url
from tests.commands.cli.proposing import propose
from tests.support.inprocess import configurations, run
from tests.support.pki import Authority

pytestmark = pytest.mark.land

HTTPS = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1"
PEER_HTTPS = "--listen-peer-urls=https://127.0.0.1:2 --peer-auto-tls"


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Return a function that runs `--check-config`, and returns its warnings and errors."""
    monkeypatch.chdir(tmp_path)

    def findings(flags=""):
        cli.run_command(["--check-config", *flags.split()])
        return capsys.readouterr().err

    return findings


async def start_once(config, root_password="", **settings):
    """Start and stop a member. Return whether it required a login, and its warnings."""
    lines = []
    log = Logger(Level.WARN, [SimpleNamespace(write=lines.append)])
    server = await embed.start(replace(config, **settings), log, root_password=root_password)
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
        ("--auth-token=simple,ttl=1m", "--auth-token=simple"),
        ("--v2-allow-anonymous", "--enable-v2"),
        ("--join-user=ann", "--join=http://127.0.0.1:1"),
        ("--discovery-dial-timeout=1s", "--discovery-endpoints=127.0.0.1:1 --discovery-token=a"),
        ("--auto-tls", HTTPS),
        ("--tls-min-version=TLS1.3", PEER_HTTPS),
        (f"--peer-skip-client-san-verification=true {PEER_HTTPS}", "--peer-client-cert-auth"),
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


def test_check_covers_the_audit_file(check):
    assert "error: --audit-log-path" in check("--audit-log-path=.")


def test_bitnami_debug_sets_the_default_level(monkeypatch):
    monkeypatch.setenv("BITNAMI_DEBUG", "true")
    assert cli.load_settings([], [])[0].log_level == "debug"
    assert cli.load_settings(["--log-level=warn"], [])[0].log_level == "warn"


def test_start_warns_too(tmp_path):
    (config,) = configurations(tmp_path, 1)
    _, warnings = asyncio.run(start_once(config, audit_log_level="all", force_new_cluster=True))
    assert "--audit-log-level has no effect" in warnings
    assert "--force-new-cluster has no effect" in warnings


@pytest.mark.release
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
            needs_login, warnings = await start_once(second, join=urls, root_password="outdated")
            assert needs_login
            assert "refuses the root password" in warnings
        finally:
            await server.stop()

    run(scenario())

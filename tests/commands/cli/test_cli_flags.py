"""Every flag of etcd is accepted from the command line and the environment, and has an effect.

Exceptions are listed with their reason. Config files are tested in `test_cli_sources.py`.
"""

import re
from pathlib import Path

import pytest

from etcdpy.config import feature_gates
from etcdpy.config.flags import FLAGS
from etcdpy.config.help import help_text
from etcdpy.config.removed_flags import GATED, IGNORED, RENAMED
from etcdpy.config.settings import Config
from etcdpy.config.sources import VersionRequested, all_names, load, variable_of
from tests.conftest import ROOT

VALUES = {
    "join": "http://a:2379,http://b:2379",
    "join-optional-urls": "http://c:2379",
    "join-user": "admin",
    "join-password-file": "password",
    "join-cacert": "ca.pem",
    "join-cert": "root.pem",
    "join-key": "root.key",
    "learner-serves-clients": "true",
    "name": "x",
    "data-dir": "x",
    "wal-dir": "x",
    "snapshot-count": "7",
    "snapshot-catchup-entries": "7",
    "heartbeat-interval": "70",
    "election-timeout": "700",
    "initial-election-tick-advance": "false",
    "listen-peer-urls": "http://127.0.0.1:9",
    "listen-client-urls": "http://127.0.0.1:9",
    "listen-client-http-urls": "http://127.0.0.1:9",
    "max-snapshots": "7",
    "max-wals": "7",
    "memory-mlock": "true",
    "quota-backend-bytes": "7",
    "auto-maintenance": "false",
    "scrub-period": "7h",
    "compact-on-quota": "true",
    "backend-bbolt-freelist-type": "array",
    "backend-batch-interval": "7s",
    "backend-batch-limit": "7",
    "max-txn-ops": "7",
    "max-request-bytes": "7",
    "max-concurrent-streams": "7",
    "grpc-keepalive-min-time": "7s",
    "grpc-keepalive-interval": "7s",
    "grpc-keepalive-timeout": "7s",
    "socket-reuse-port": "true",
    "socket-reuse-address": "true",
    "raft-read-timeout": "7s",
    "raft-write-timeout": "7s",
    "enable-grpc-gateway": "false",
    "enable-console": "true",
    "feature-gates": "AllBeta=false",
    "initial-advertise-peer-urls": "http://127.0.0.1:9",
    "advertise-client-urls": "http://127.0.0.1:9",
    "initial-cluster": "a=http://127.0.0.1:9",
    "initial-cluster-state": "existing",
    "initial-cluster-token": "x",
    "discovery-endpoints": "http://127.0.0.1:9",
    "discovery-token": "x",
    "discovery-dial-timeout": "7s",
    "discovery-request-timeout": "7s",
    "discovery-keepalive-time": "7s",
    "discovery-keepalive-timeout": "7s",
    "discovery-insecure-transport": "false",
    "discovery-insecure-skip-tls-verify": "true",
    "discovery-cert": "x",
    "discovery-key": "x",
    "discovery-cacert": "x",
    "discovery-user": "x",
    "discovery-password": "x",
    "discovery-srv": "x",
    "discovery-srv-name": "x",
    "discovery": "x",
    "discovery-proxy": "x",
    "discovery-fallback": "proxy",
    "strict-reconfig-check": "false",
    "pre-vote": "false",
    "auto-compaction-mode": "revision",
    "auto-compaction-retention": "7",
    "v2-deprecation": "gone",
    "v2-allow-anonymous": "true",
    "cert-file": "x",
    "key-file": "x",
    "client-cert-file": "x",
    "client-key-file": "x",
    "client-cert-auth": "true",
    "client-crl-file": "x",
    "client-cert-allowed-hostname": "x",
    "trusted-ca-file": "x",
    "auto-tls": "true",
    "peer-cert-file": "x",
    "peer-key-file": "x",
    "peer-client-cert-file": "x",
    "peer-client-key-file": "x",
    "peer-client-cert-auth": "true",
    "peer-trusted-ca-file": "x",
    "peer-auto-tls": "true",
    "peer-crl-file": "x",
    "peer-cert-allowed-cn": "x",
    "peer-cert-allowed-hostname": "x",
    "peer-skip-client-san-verification": "true",
    "self-signed-cert-validity": "7",
    "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "tls-min-version": "TLS1.3",
    "tls-max-version": "TLS1.3",
    "cors": "http://a.example:80",
    "host-whitelist": "x",
    "auth-token": "jwt",
    "bcrypt-cost": "7",
    "auth-token-ttl": "7",
    "enable-pprof": "true",
    "metrics": "extensive",
    "listen-metrics-urls": "http://127.0.0.1:9",
    "logger": "x",
    "log-outputs": "stdout",
    "log-level": "debug",
    "log-format": "console",
    "enable-log-rotation": "true",
    "log-rotation-config-json": '{"maxsize": 7}',
    "warning-apply-duration": "7s",
    "warning-unary-request-duration": "7s",
    "backup-url": "file:///backup",
    "backup-retention": "1d12h",
    "backup-recipient": "age1a,age1b",
    "backup-interval": "7s",
    "refuse-empty-bootstrap": "false",
    "audit-log-path": "-",
    "audit-log-level": "all",
    "audit-log-maxsize": "7",
    "audit-log-maxbackup": "7",
    "audit-log-skip-users": "ann,bob",
    "audit-log-skip-prefixes": "/a/,/b/",
    "enable-distributed-tracing": "true",
    "distributed-tracing-address": "x",
    "distributed-tracing-service-name": "x",
    "distributed-tracing-instance-id": "x",
    "distributed-tracing-sampling-rate": "7",
    "corrupt-check-time": "7s",
    "compact-hash-check-time": "7s",
    "compaction-batch-limit": "7",
    "compaction-sleep-interval": "7s",
    "watch-progress-notify-interval": "7s",
    "downgrade-check-time": "7s",
    "bootstrap-defrag-threshold-megabytes": "7",
    "max-learners": "7",
    "unsafe-no-fsync": "true",
    "force-new-cluster": "true",
}
"""A value other than the default for each flag, except `config-file` and `version`."""
OLD = (
    *("cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force"),
    *("max-result-buffer", "max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout"),
    *("retry-interval", "snapshot", "v", "vv", "test.coverprofile", "test.outputdir"),
)
"""Flags that are accepted and ignored, as in etcd."""
EXPERIMENTAL = (
    *("corrupt-check-time", "compact-hash-check-time", "compaction-batch-limit", "compaction-sleep-interval"),
    *("watch-progress-notify-interval", "downgrade-check-time", "warning-apply-duration"),
    *("warning-unary-request-duration", "memory-mlock", "bootstrap-defrag-threshold-megabytes"),
    *("snapshot-catchup-entries", "peer-skip-client-san-verification", "enable-distributed-tracing"),
    *("distributed-tracing-address", "distributed-tracing-service-name", "distributed-tracing-instance-id"),
    *("distributed-tracing-sampling-rate", "max-learners"),
)
GATES = (
    *("initial-corrupt-check", "compact-hash-check-enabled", "enable-lease-checkpoint"),
    *("enable-lease-checkpoint-persist", "txn-mode-write-with-shared-buffer", "stop-grpc-service-on-defrag"),
)
READ_BY_CONFIG = {
    "auth-token": "config/settings.py",
    "auth-token-ttl": "config/settings.py",
    "auto-compaction-retention": "config/settings.py",
    "feature-gates": "config/settings.py",
    "initial-cluster-state": "config/settings.py",
    "enable-console": "config/settings.py",
    "strict-reconfig-check": "server/requests/membership_changes.py",
    "auto-tls": "config/validation.py",
    "logger": "config/validation.py",
}
"""Settings that only `etcdpy.config` reads, with the file that reads them."""


def test_lists_contain_all_flags() -> None:
    assert set(VALUES) | {"enable-v2", "join-password"} == set(FLAGS)
    assert set(all_names()) >= {*VALUES, *OLD, *(f"experimental-{name}" for name in (*EXPERIMENTAL, *GATES))}
    assert (set(OLD), {f"experimental-{name}" for name in GATES}) == (set(IGNORED), set(GATED))
    assert set(EXPERIMENTAL) == set(RENAMED)


def value_of(config: Config, name: str) -> object:
    return getattr(config, FLAGS[name].attribute)


@pytest.mark.release
@pytest.mark.parametrize("name", VALUES)
def test_flag_is_accepted_from_command_line_and_environment(name: str, tmp_path: Path) -> None:
    default = value_of(Config(), name)
    by_flag = load([f"--{name}={VALUES[name]}"], {}, [])
    assert (value_of(by_flag, name) != default) is (name != "v2-deprecation")
    by_variable = load([], {variable_of(name): VALUES[name]}, [])
    assert value_of(by_variable, name) == value_of(by_flag, name)


@pytest.mark.release
@pytest.mark.parametrize("name", VALUES)
def test_flag_is_used_or_known_to_be_ineffective(name: str) -> None:
    if FLAGS[name].no_effect:
        assert not readers_of(name)
    else:
        assert readers_of(name) or (PACKAGE / READ_BY_CONFIG[name]).read_text().count(FLAGS[name].attribute)


def test_gate_is_used_or_known_to_be_ineffective() -> None:
    for name, gate in feature_gates.GATES.items():
        assert any(f'features["{name}"]' in text for text in SOURCES.values()) != bool(gate.no_effect), name


def test_help_marks_the_flags_without_effect() -> None:
    reasons = {name: flag.no_effect for name, flag in FLAGS.items()}
    reasons |= {f"feature-gates={name}": feature_gates.GATES[name].no_effect for name in GATED.values()}
    expected = {name: reason for name, reason in reasons.items() if reason}
    assert dict(re.findall(r"--(\S+)(?: '.*'\n.*|=true\.) No effect: (.+)\.", help_text())) == expected


PACKAGE = Path(ROOT) / "etcdpy"
SOURCES = {
    path: path.read_text()
    for name in ("server", "config/logs", "api", "net", "state", "operations", "lifecycle")
    for path in (PACKAGE / name).rglob("*.py")
    if path.name != "startup_settings.py" and not {"doctor", "console"} & set(path.parts)
} | {PACKAGE / "commands/cli.py": (PACKAGE / "commands/cli.py").read_text()}


def readers_of(name: str) -> list[Path]:
    """Return the files that read a setting."""
    use = re.compile(rf"config\.{FLAGS[name].attribute}\b")
    return [path for path, text in SOURCES.items() if use.search(text)]


@pytest.mark.parametrize("name", OLD)
def test_ignored_flags_have_no_effect(name: str) -> None:
    given, default = vars(load([f"--{name}=1"], {}, [])), vars(load([], {}, []))
    assert {key for key in given if given[key] != default[key]} == {"explicit"}


def test_version_is_not_a_setting() -> None:
    with pytest.raises(VersionRequested):
        load(["--version"], {}, [])

"""Validation of the settings: errors with etcd's text, warnings, and derived values."""

import pytest

from etcdpy.config.feature_gates import GATES
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.config.validation import UnsetAdvertiseClientUrls, check, check_initial_cluster, find_warnings
from etcdpy.config.value_types import ConfigError

pytestmark = pytest.mark.land

URL = "http://127.0.0.1:12379"


def config_of(*arguments: str) -> Config:
    return load(arguments, {}, [])


def error_of(*arguments: str) -> str:
    with pytest.raises(ConfigError) as caught:
        check(config_of(*arguments))
    return str(caught.value)


@pytest.mark.parametrize(
    "flags",
    [
        "",
        "--election-timeout=500",
        "--election-timeout=50000",
        "--tls-min-version=TLS1.3 --tls-max-version=TLS1.3",
        "--enable-distributed-tracing --distributed-tracing-sampling-rate=1000000",
    ],
)
def test_defaults_and_the_limits_themselves_are_allowed(flags: str) -> None:
    check(config_of(*flags.split()))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (["--logger=x"], 'unknown logger option "x"'),
        (
            ["--discovery-fallback=proxy"],
            'v2 proxy is deprecated, and --discovery-fallback can\'t be configured as "proxy"',
        ),
        (
            ["--listen-peer-urls=http://example.org:1"],
            "expected IP in URL for binding (http://example.org:1)",
        ),
        (["--listen-metrics-urls=http://:1"], "expected IP in URL for binding (http://:1)"),
        (
            ["--initial-advertise-peer-urls=http://:22"],
            '--initial-advertise-peer-urls "http://:22" must be "host:port" (unexpected empty host (http://:22))',
        ),
        (
            ["--advertise-client-urls=http://:22"],
            '--advertise-client-urls "http://:22" must be in the format "host:port", '
            '"unix:/path/to/socket" or "unixs:/path/to/socket" (unexpected empty host (http://:22))',
        ),
        (
            ["--discovery-srv=x", "--initial-cluster=a=http://127.0.0.1:1"],
            'multiple discovery or bootstrap flags are set. Choose one of "initial-cluster", '
            '"discovery-endpoints" or "discovery-srv"',
        ),
        (["--listen-client-http-urls=http://:1"], "expected IP in URL for binding (http://:1)"),
        ([f"--discovery-endpoints={URL}"], "both --discovery-token and --discovery-endpoints must be set"),
        (["--discovery-token=x"], "both --discovery-token and --discovery-endpoints must be set"),
        (
            ["--discovery-token=x", "--discovery-endpoints=,"],
            "--discovery-endpoints must not contain empty endpoints",
        ),
        (["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            ["--election-timeout=499"],
            "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            ["--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (["--auto-compaction-mode="], "undefined auto-compaction-mode"),
        (["--auto-compaction-mode=x"], 'unknown auto-compaction-mode "x"'),
        (
            ["--auto-compaction-retention=zz"],
            'error parsing CompactionRetention: time: invalid duration "zz"',
        ),
        (
            ["--auto-compaction-retention=1.5"],
            'error parsing CompactionRetention: time: missing unit in duration "1.5"',
        ),
        (
            ["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            ["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"],
            "distributed tracing configurition is not valid: "
            "(tracing sampling rate must be less than 1000000)",
        ),
        (["--feature-gates=X=true"], "unrecognized feature gate: X"),
        (["--feature-gates=AllAlpha"], "missing bool value for AllAlpha"),
        (
            ["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (["--compact-hash-check-time=0"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (["--tls-min-version=TLS1.1"], 'unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)'),
        (
            ["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            ["--tls-min-version=TLS1.3", "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (["--cipher-suites=foo"], 'unexpected TLS cipher suite "foo"'),
        (["--peer-key-file=k"], "KeyFile and CertFile must both be present[key: k, cert: ]"),
        (["--key-file=k"], "KeyFile and CertFile must both be present[key: k, cert: ]"),
        (
            ["--peer-client-cert-file=c"],
            "ClientKeyFile and ClientCertFile must both be present[key: , cert: c]",
        ),
        (
            ["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c"],
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[a b], hostnames=[c])",
        ),
        (
            ["--listen-client-urls=https://127.0.0.1:9", f"--advertise-client-urls={URL}"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:9 "
            "with HTTPS scheme",
        ),
        (
            ["--listen-client-http-urls=https://127.0.0.1:9"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:9 "
            "with HTTPS scheme",
        ),
        (
            ["--listen-peer-urls=https://127.0.0.1:9", "--auto-tls"],
            "cannot listen on TLS for 127.0.0.1:9: KeyFile and CertFile are not presented",
        ),
        (
            ["--listen-metrics-urls=https://127.0.0.1:9"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            [
                f"--listen-client-urls={URL}",
                f"--listen-client-http-urls={URL}",
                f"--advertise-client-urls={URL}",
            ],
            f"cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {URL}",
        ),
        (["--auth-token=foo"], "auth: invalid auth options"),
        (["--auth-token=jwt,x"], "auth: invalid auth options"),
        (["--auth-token=jwt,sign-method=none"], "auth: invalid auth options"),
        (["--auth-token=jwt,sign-method=HS256"], "auth: missing key data"),
        (["--auth-token=jwt,sign-method=RS256,pub-key=/nowhere"], "auth: invalid auth options"),
    ],
)
def test_invalid_settings_have_the_error_of_etcd(arguments: list[str], message: str) -> None:
    assert error_of(*arguments) == message


def test_changed_client_urls_need_urls_to_advertise() -> None:
    with pytest.raises(UnsetAdvertiseClientUrls, match="--advertise-client-urls is required when"):
        check(config_of(f"--listen-client-urls={URL}"))


@pytest.mark.parametrize("state", ["", "x"])
def test_unknown_cluster_state_is_refused(state: str) -> None:
    with pytest.raises(ConfigError, match=f'^unexpected clusterState "{state}"$'):
        check(Config(initial_cluster_state=state))


def test_feature_gates_are_set_by_name_and_stage() -> None:
    assert config_of().features == {name: gate.default for name, gate in GATES.items()}
    features = config_of("--feature-gates=AllAlpha=true, CompactHashCheck=false ,AllBeta=false").features
    assert features["LeaseCheckpoint"]
    assert not features["CompactHashCheck"]
    assert not features["TxnModeWriteWithSharedBuffer"]


@pytest.mark.parametrize(
    ("mode", "text", "retention"),
    [("periodic", "0", 0), ("periodic", "2", 7200), ("periodic", "90m", 5400), ("revision", "1000", 1000)],
)
def test_compaction_retention_depends_on_the_mode(mode: str, text: str, retention: float) -> None:
    config = config_of(f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={text}")
    assert config.compaction_retention == retention


def test_zero_is_replaced_by_the_default() -> None:
    config = config_of("--snapshot-count=0", "--backend-batch-limit=0", "--backend-batch-interval=0")
    assert (config.snapshot_count, config.backend_batch_limit) == (10_000, 10_000)
    assert config.backend_batch_interval_s == config_of().backend_batch_interval_s


@pytest.mark.parametrize(
    ("flags", "name", "value"),
    [
        ("--raft-read-timeout=9s --raft-write-timeout=1s", "raft_write_timeout_s", 5),
        ("--raft-read-timeout=1s --raft-write-timeout=9s", "raft_read_timeout_s", 5),
        ("--compaction-batch-limit=-1", "compaction_batch_limit", 1000),
        ("--election-timeout=1400", "lease_ttl_min_s", 3),
        ("--election-timeout=4000", "lease_ttl_min_s", 6),
        ("--name=a", "has_initial_cluster", False),
        ("--name=a --initial-cluster=a=http://localhost:2380", "has_initial_cluster", True),
        ("--discovery-srv=cluster.test", "has_initial_cluster", False),
        (f"--initial-cluster=a={URL},a=http://localhost:2380", "is_alone", True),
        (f"--initial-cluster=a={URL},b=http://localhost:2380", "is_alone", False),
        ("--initial-cluster-state=existing", "is_alone", False),
        (f"--join={URL}", "is_alone", False),
        ("--discovery-srv=cluster.test", "has_peer_tls", True),
        ("--listen-client-http-urls=http://0.0.0.0:1", "has_console", False),
        ("--snapshot-catchup-entries=10", "has_catchup_entries", True),
        ("--experimental-snapshot-catchup-entries=10", "has_catchup_entries", True),
        ("--backup-recipient=a --backup-recipient=b", "backup_recipient", ("a", "b")),
        ("--host-whitelist=", "explicit", set()),
    ],
)
def test_derived_values(flags: str, name: str, value: object) -> None:
    assert getattr(config_of(*flags.split()), name) == value


def test_initial_cluster_is_checked() -> None:
    assert check_initial_cluster(config_of("--name=a")) == {"a": ("http://localhost:2380",)}
    with pytest.raises(ConfigError, match=r"^error setting up initial cluster: URL scheme must be http"):
        check_initial_cluster(config_of("--initial-cluster=a"))
    with pytest.raises(ConfigError, match=r"^initial cluster unset"):
        check_initial_cluster(Config(initial_cluster=""))


def test_valid_settings_can_cause_warnings() -> None:
    warnings = dict(
        find_warnings(config_of("--max-request-bytes=20000000", "--quota-backend-bytes=9000000000"))
    )
    assert warnings["'data-dir' was empty; using default"] == {"data-dir": "default.etcd"}
    assert "exceeded recommended request limit" in warnings
    assert "quota exceeds the maximum value" in warnings
    assert "simple token is not cryptographically signed" in warnings
    assert "use default bcrypt cost instead of the invalid given cost" not in warnings
    assert dict(find_warnings(config_of("--bcrypt-cost=99")))[
        "use default bcrypt cost instead of the invalid given cost"
    ] == {"min-cost": 4, "max-cost": 31, "default-cost": 10, "given-cost": 99}
    assert not any("default name" in message for message, _ in find_warnings(config_of("--name=a")))

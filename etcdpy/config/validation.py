"""Validates the settings, reporting fatal errors in the same order as etcd, and collects warnings.

`check_initial_cluster` is separate because it applies only to a member without data. Checks that need the
network or the disk are not part of this module, and `harms` judges valid settings by their effect.
"""

from collections.abc import Iterator, Sequence

from etcdpy.config.flags import AUDIT_LEVELS, NAME_DEFAULT
from etcdpy.config.unmet import CLUSTER_SOURCES, ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.systems.features import CAN_LOCK_MEMORY, HAS_UNIX_FEATURES, needs_unix
from etcdpy.state.auth.passwords import COST_DEFAULT, COST_MAX, COST_MIN, effective_cost
from etcdpy.state.cluster.urls import BadUrl, Url, check_bind_urls, check_host_urls
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.installation import EXTRAS, install_command

ELECTION_TIMEOUT_MAX_MS = 50_000
BACKUP_INTERVAL_MIN_S = 0.1
SAMPLING_RATE_MAX = 1_000_000
QUOTA_RECOMMENDED_BYTES = 8 * 1024**3
REQUEST_RECOMMENDED_BYTES = 10 * 1024**2
TLS_VERSIONS = ("TLS1.2", "TLS1.3")
SINGLE_PORT = "Running http and grpc server on single port. This is not recommended for production."
SIMPLE_TOKEN = "simple token is not cryptographically signed"
DEFAULT_NAME = (
    "it isn't recommended to use default name, please set a value for --name. "
    "Note that etcd might run into issue when multiple members have the same default name"
)
DEFAULT_DATA_DIR = "'data-dir' was empty; using default"
# The warnings about defaults, with the flag of each.
_DEFAULT_FLAGS = {
    SINGLE_PORT: "listen-client-http-urls",
    SIMPLE_TOKEN: "auth-token",
    DEFAULT_NAME: "name",
    DEFAULT_DATA_DIR: "data-dir",
}
# etcd warnings that almost every member logs.
ROUTINE = (SINGLE_PORT, SIMPLE_TOKEN)

# The cipher suites of Go's TLS library, which `--cipher-suites` accepts.
CIPHER_SUITES = frozenset(
    [
        "TLS_RSA_WITH_RC4_128_SHA",
        "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA",
        "TLS_RSA_WITH_AES_256_CBC_SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA256",
        "TLS_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        "TLS_AES_128_GCM_SHA256",
        "TLS_AES_256_GCM_SHA384",
        "TLS_CHACHA20_POLY1305_SHA256",
    ]
)


class UnsetAdvertiseClientUrls(ConfigError):
    """`--listen-client-urls` is set, but `--advertise-client-urls` is not."""

    def __init__(self) -> None:
        super().__init__("--advertise-client-urls is required when --listen-client-urls is set explicitly")


def check(config: Config) -> None:
    """Check the settings. Raises ConfigError if etcd would reject them or etcdpy does not support them."""
    if config.logger != "zap":
        reason = "--logger=capnslog is removed in v3.5"
        raise ConfigError(
            reason if config.logger == "capnslog" else f'unknown logger option "{config.logger}"'
        )
    if config.discovery_fallback == "proxy":
        raise ConfigError('v2 proxy is deprecated, and --discovery-fallback can\'t be configured as "proxy"')
    check_system(config)
    _check_names(config)
    _check_urls(config)
    _check_bootstrap_choice(config)
    _check_join(config)
    _check_timing(config)
    if not config.advertise_client_urls:
        raise UnsetAdvertiseClientUrls
    _check_compaction_mode(config)
    _check_audit(config)
    _check_backup(config)
    _check_tracing(config)
    _check_features(config)
    _check_tls_versions(config)
    _check_tls_files(config)
    _check_start(config)
    if config.enable_console and not config.enable_grpc_gateway:
        raise ConfigError("--enable-console needs --enable-grpc-gateway")


def check_initial_cluster(config: Config) -> dict[str, tuple[Url, ...]]:
    """Return the initial cluster for a new member. Raises ConfigError if the flag is missing or invalid."""
    try:
        urls_by_name = config.initial_urls_by_name
    except BadUrl as error:
        raise ConfigError(f"error setting up initial cluster: {error}") from error
    if not config.initial_cluster:
        raise ConfigError("initial cluster unset and no discovery endpoints found")
    return urls_by_name


def find_warnings(config: Config) -> list[tuple[str, dict[str, object]]]:
    """Return `(message, log fields)` for each setting that is valid but deserves a warning."""
    found: list[tuple[str, dict[str, object]]] = []
    if not config.listen_client_http_urls:
        found.append((SINGLE_PORT, {}))
    if config.name == NAME_DEFAULT:
        found.append((DEFAULT_NAME, {"name": config.name}))
    if "data-dir" not in config.explicit:
        found.append((DEFAULT_DATA_DIR, {"data-dir": str(config.data_dir)}))
    found += ((text, {}) for text in _unmet_warnings(config))
    if config.enable_v2:
        found.append(("writes to /v2/keys stop members of etcd 3.6 and later in this cluster", {}))
    if config.learner_serves_clients and config.max_learners == 1:
        message = (
            "a read replica leaves no place for a member that joins; raise --max-learners on all members"
        )
        found.append((message, {"max-learners": config.max_learners}))
    if config.max_request_bytes > REQUEST_RECOMMENDED_BYTES:
        fields: dict[str, object] = {
            "max-request-bytes": config.max_request_bytes,
            "recommended-request-bytes": REQUEST_RECOMMENDED_BYTES,
        }
        found.append(("exceeded recommended request limit", fields))
    if config.quota_backend_bytes > QUOTA_RECOMMENDED_BYTES:
        fields = {
            "quota-size-bytes": config.quota_backend_bytes,
            "quota-maximum-size-bytes": QUOTA_RECOMMENDED_BYTES,
        }
        found.append(("quota exceeds the maximum value", fields))
    if config.bcrypt_cost != effective_cost(config.bcrypt_cost):
        fields = {
            "min-cost": COST_MIN,
            "max-cost": COST_MAX,
            "default-cost": COST_DEFAULT,
            "given-cost": config.bcrypt_cost,
        }
        found.append(("use default bcrypt cost instead of the invalid given cost", fields))
    if config.auth_token.split(",")[0] == "simple":
        found.append((SIMPLE_TOKEN, {}))
    if config.unsafe_no_fsync:
        found.append(("fsync is disabled; a crash of this machine causes data loss", {}))
    return found


def _unmet_warnings(config: Config) -> Iterator[str]:
    """Yield what follows from the empty, misspelt and unreadable settings that `judge_start` has let pass."""
    for output in config.log_outputs:
        if (stream := output.strip(" .").lower()) != output and stream in ("stderr", "stdout"):
            yield f"--log-outputs names the file {output!r}; did you mean {stream}?"
    for request in config.requests(ROOT_PASSWORD):
        yield f"{request.cause}; without a root password, this member serves only if there is a login"
    causes = [request.cause for request in config.requests(*CLUSTER_SOURCES) if not request.value]
    if causes and config.is_alone and not config.has_initial_cluster:
        yield f"{' and '.join(causes)}; without data, this member creates a cluster of one"


def is_harmless(warning: str, config: Config) -> bool:
    """Return whether a warning is about an untouched default of a member that only this machine reaches."""
    flag = _DEFAULT_FLAGS.get(warning)
    urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_peer_urls)
    return flag is not None and not config.is_set(flag) and all(url.is_local for url in urls)


def missing_tracing_error() -> str:
    """Return the error text for a member that lacks the packages of the `tracing` extra."""
    return f"--enable-distributed-tracing requires OpenTelemetry: {install_command(*EXTRAS['tracing'])}"


def _check_names(config: Config) -> None:
    """Reject names of members that are not UTF-8. The API sends them as text."""
    for flag, text in (("name", config.name), ("initial-cluster", config.initial_cluster)):
        try:
            text.encode()
        except UnicodeEncodeError:
            raise ConfigError(f"--{flag} is not UTF-8; convert it, or use only ASCII") from None


def check_system(config: Config) -> None:
    """Raise ConfigError for a setting that this operating system does not support."""
    if config.memory_mlock and not CAN_LOCK_MEMORY:
        raise ConfigError("--memory-mlock works only on Linux; remove it")
    if HAS_UNIX_FEATURES:
        return
    if config.backup_url:
        raise ConfigError(needs_unix("--backup-url"))
    if config.socket_reuse_port:
        raise ConfigError(needs_unix("--socket-reuse-port"))
    for url in (
        *config.listen_client_urls,
        *config.listen_client_http_urls,
        *config.listen_metrics_urls,
        *config.listen_peer_urls,
        *config.initial_advertise_peer_urls,
    ):
        if url.is_unix:
            raise ConfigError(needs_unix(f"the unix socket {url}"))


def _check_urls(config: Config) -> None:
    try:
        check_bind_urls(config.listen_peer_urls)
        check_bind_urls(config.listen_client_urls)
        check_bind_urls(config.listen_client_http_urls)
        check_bind_urls(config.listen_metrics_urls)
    except BadUrl as error:
        raise ConfigError(str(error)) from error
    peers = config.initial_advertise_peer_urls
    clients = config.advertise_client_urls
    try:
        check_host_urls(peers)
    except BadUrl as error:
        raise ConfigError(
            f'--initial-advertise-peer-urls "{",".join(peers)}" must be "host:port" ({error})'
        ) from error
    try:
        check_host_urls(clients)
    except BadUrl as error:
        raise ConfigError(
            f'--advertise-client-urls "{",".join(clients)}" must be in the format "host:port", '
            f'"unix:/path/to/socket" or "unixs:/path/to/socket" ({error})'
        ) from error


def _check_bootstrap_choice(config: Config) -> None:
    if config.initial_cluster_state not in ("new", "existing"):
        raise ConfigError(f'unexpected clusterState "{config.initial_cluster_state}"')
    chosen = (config.initial_cluster, config.discovery_endpoints, config.discovery_srv, config.discovery)
    if sum(map(bool, chosen)) > 1:
        raise ConfigError(
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"'
        )
    if bool(config.discovery_token) != bool(config.discovery_endpoints):
        raise ConfigError("both --discovery-token and --discovery-endpoints must be set")
    if not all(config.discovery_endpoints):
        raise ConfigError("--discovery-endpoints must not contain empty endpoints")


def _check_join(config: Config) -> None:
    if config.join and (config.discovery_endpoints or config.discovery_srv or config.discovery):
        raise ConfigError("--join cannot be combined with discovery")
    if config.join_optional_urls and not config.join:
        raise ConfigError("--join-optional-urls needs --join")
    if ":" in config.join_user:
        raise ConfigError("--join-user takes only a name; use --join-password-file or ETCD_JOIN_PASSWORD")
    if config.join_password and config.join_password_file:
        raise ConfigError("ETCD_JOIN_PASSWORD and --join-password-file are both set; set only one of them")
    if bool(config.join_cert) != bool(config.join_key):
        raise ConfigError("--join-cert and --join-key must both be set")


def _check_timing(config: Config) -> None:
    heartbeat = config.heartbeat_interval_ms
    election = config.election_timeout_ms
    if heartbeat == 0:
        raise ConfigError(f"--heartbeat-interval must be >0 (set to {heartbeat}ms)")
    if election == 0:
        raise ConfigError(f"--election-timeout must be >0 (set to {election}ms)")
    if election < 5 * heartbeat:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as 5 times "
            f"as --heartbeat-interval[{heartbeat}ms]"
        )
    if election > ELECTION_TIMEOUT_MAX_MS:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, "
            f"and should be set less than {ELECTION_TIMEOUT_MAX_MS}ms"
        )


def _check_compaction_mode(config: Config) -> None:
    mode = config.auto_compaction_mode
    if not mode:
        raise ConfigError("undefined auto-compaction-mode")
    if mode not in ("periodic", "revision"):
        raise ConfigError(f'unknown auto-compaction-mode "{mode}"')


def _check_audit(config: Config) -> None:
    if config.audit_log_level not in AUDIT_LEVELS:
        levels = ", ".join(AUDIT_LEVELS)
        raise ConfigError(f'unknown --audit-log-level "{config.audit_log_level}"; write one of: {levels}')


def _check_backup(config: Config) -> None:
    """Check the backup interval and retention. The `backup` package checks the URL and the recipients."""
    if config.backup_interval_s < BACKUP_INTERVAL_MIN_S:
        shown = duration_text(config.backup_interval_s)
        least = duration_text(BACKUP_INTERVAL_MIN_S)
        raise ConfigError(f"--backup-interval must be at least {least} (set to {shown})")
    if config.backup_retention_s <= 0:
        raise ConfigError(
            f"--backup-retention must be >0 (set to {duration_text(config.backup_retention_s)})"
        )


def _check_tracing(config: Config) -> None:
    if not config.enable_distributed_tracing:
        return
    rate = config.distributed_tracing_sampling_rate
    if 0 <= rate <= SAMPLING_RATE_MAX:
        return
    reason = "must be positive" if rate < 0 else f"must be less than {SAMPLING_RATE_MAX}"
    # The typo in this message matches etcd's.
    raise ConfigError(f"distributed tracing configurition is not valid: (tracing sampling rate {reason})")


def _check_features(config: Config) -> None:
    features = config.features
    if features["LeaseCheckpointPersist"] and not features["LeaseCheckpoint"]:
        raise ConfigError(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
        )
    if config.compact_hash_check_time_s <= 0:
        shown = duration_text(config.compact_hash_check_time_s)
        raise ConfigError(f"--compact-hash-check-time must be >0 (set to {shown})")


def _check_tls_versions(config: Config) -> None:
    lowest = config.tls_min_version
    highest = config.tls_max_version
    for version in (lowest, highest):
        if version and version not in TLS_VERSIONS:
            raise ConfigError(f'unexpected TLS version "{version}" (must be one of: TLS1.2, TLS1.3)')
    if lowest and highest and lowest > highest:
        raise ConfigError(f"min version ({lowest}) is greater than max version ({highest})")
    if lowest == "TLS1.3" and config.cipher_suites:
        raise ConfigError("cipher suites cannot be configured when only TLS1.3 is enabled")
    for suite in config.cipher_suites:
        if suite not in CIPHER_SUITES:
            raise ConfigError(f'unexpected TLS cipher suite "{suite}"')


def _check_tls_files(config: Config) -> None:
    _check_pair("KeyFile", config.key_file, "CertFile", config.cert_file)
    _check_pair("ClientKeyFile", config.client_key_file, "ClientCertFile", config.client_cert_file)
    _check_pair("KeyFile", config.peer_key_file, "CertFile", config.peer_cert_file)
    _check_pair("ClientKeyFile", config.peer_client_key_file, "ClientCertFile", config.peer_client_cert_file)
    common = config.peer_cert_allowed_cn
    names = config.peer_cert_allowed_hostname
    if common and names:
        raise ConfigError(
            "AllowedCNs and AllowedHostnames are mutually exclusive "
            f"(cns={_go_list(common)}, hostnames={_go_list(names)})"
        )


def _check_pair(key_name: str, key: str, cert_name: str, cert: str) -> None:
    if bool(key) != bool(cert):
        raise ConfigError(f"{key_name} and {cert_name} must both be present[key: {key}, cert: {cert}]")


def _check_start(config: Config) -> None:
    """Check for the errors that etcd reports during startup instead of during validation."""
    clients = [*config.listen_client_urls, *config.listen_client_http_urls]
    if not config.cert_file and not config.auto_tls:
        for url in clients:
            if url.is_secure:
                raise ConfigError(
                    "TLS key/cert (--cert-file, --key-file) must be provided "
                    f"for client url {url} with HTTPS scheme"
                )
        if any(url.is_secure for url in config.listen_metrics_urls):
            raise ConfigError(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
            )
    if not config.peer_cert_file and not config.peer_auto_tls:
        for url in config.listen_peer_urls:
            if url.is_secure:
                raise ConfigError(
                    f"cannot listen on TLS for {url.address}: KeyFile and CertFile are not presented"
                )
    for url in config.listen_client_http_urls:
        if url in config.listen_client_urls:
            raise ConfigError(
                f"cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            )
    config.create_tokens()  # raises if the token options are invalid or the keys are unreadable
    _ = config.compaction_retention  # raises if the retention is invalid


def _go_list(texts: Sequence[str]) -> str:
    return "[" + " ".join(texts) + "]"

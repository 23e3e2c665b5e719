"""The table of all server settings: name, type, default and description.

Each class below is a section of `--help`, and each attribute is a flag. The flag name is the attribute name
with dashes and without the unit suffix (`election_timeout_ms` is `--election-timeout`). The environment
variable is `ETCD_` followed by the flag name in upper case. The config file key is the flag name, unless
`file_key` is given. Names and defaults match etcd 3.7 exactly; `discovery`, `discovery_proxy` and `enable_v2`
come from older releases. Some flags exist only in etcdpy.

`Config` inherits from all of these classes. Dataclass methods are generated only for `Config`, because
generating them slows down startup.
"""

from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from etcdpy.config.value_types import (
    BOOL,
    DURATION,
    HOST_NAMES,
    INT,
    JOIN_URLS,
    LONG_DURATION,
    MILLISECONDS,
    ORIGINS,
    REPEATED,
    STRING,
    STRING_LIST,
    STRING_SET,
    UINT,
    UINT32,
    UINT64,
    URLS,
    ValueType,
    choice,
    path,
)
from etcdpy.state.cluster.urls import Url

NAME_DEFAULT = "default"
DATA_DIR_DEFAULT = Path("${name}.etcd")
PEER_URL_DEFAULT = Url("http://localhost:2380")
CLIENT_URL_DEFAULT = Url("http://localhost:2379")
INITIAL_CLUSTER_DEFAULT = f"{NAME_DEFAULT}={PEER_URL_DEFAULT}"
V2_DEPRECATION_DEFAULT = "write-only"
ROTATION_DEFAULT = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'
AUDIT_LEVELS = ("admin", "writes", "all")
# The values of `--audit-log-path` that are no files, with their descriptors.
AUDIT_STREAMS = {"-": 1, "/dev/stdout": 1, "/dev/stderr": 2}

DATA_DIR = path(DATA_DIR_DEFAULT)
WAL_DIR: ValueType[Path | None] = path(None)

CLIENT_TLS = "client-transport-security/"
PEER_TLS = "peer-transport-security/"
DISCOVERY = "discovery-config/"


def flag[T](
    value_type: ValueType[T],
    default: T,
    description: str,
    *,
    file_key: str | None = "",
    is_secret: bool = False,
    no_effect: str = "",
) -> T:
    """Declare a setting.

    Args:
        file_key: the config file key. "" means the flag name; None excludes the flag from config files.
        is_secret: whether the value must not be shown.
        no_effect: why the flag never has an effect, if it is accepted only for compatibility.
    """
    declared: Any = field(
        default=default,
        repr=not is_secret,
        metadata={
            "value_type": value_type,
            "description": description,
            "file_key": file_key,
            "is_secret": is_secret,
            "no_effect": no_effect,
        },
    )
    # Give the field the value's type, so that type checkers accept it as the attribute's default.
    as_value: T = declared
    return as_value


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class MemberFlags:
    """Member"""

    name: str = flag(STRING, NAME_DEFAULT, "Human-readable name for this member.")
    data_dir: Path = flag(DATA_DIR, DATA_DIR_DEFAULT, "Path to the data directory.")  # noqa: RUF009 (it makes a field)
    wal_dir: Path | None = flag(WAL_DIR, None, "Path to a dedicated directory for the write-ahead log.")  # noqa: RUF009 (it makes a field)
    snapshot_count: int = flag(UINT64, 10_000, "Number of applied log entries that trigger a snapshot.")
    snapshot_catchup_entries: int = flag(
        UINT64,
        5_000,
        "Number of log entries to keep in memory after a snapshot, so that slow followers can catch up. "
        "Unless it is set, about 4 MiB are kept, and older entries are read from the write-ahead log.",
    )
    heartbeat_interval_ms: int = flag(MILLISECONDS, 100, "Time (in milliseconds) between heartbeats.")
    election_timeout_ms: int = flag(
        MILLISECONDS, 1_000, "Time (in milliseconds) without a leader after which an election starts."
    )
    initial_election_tick_advance: bool = flag(
        BOOL, True, "Shorten the election timeout when the member starts, for a faster first election."
    )
    listen_peer_urls: tuple[Url, ...] = flag(URLS, (PEER_URL_DEFAULT,), "URLs to listen on for peer traffic.")
    listen_client_urls: tuple[Url, ...] = flag(
        URLS,
        (CLIENT_URL_DEFAULT,),
        "URLs to listen on for gRPC clients, and for HTTP clients unless --listen-client-http-urls is set.",
    )
    listen_client_http_urls: tuple[Url, ...] = flag(URLS, (), "URLs to listen on for HTTP clients only.")
    max_snapshots: int = flag(UINT, 5, "Maximum number of snapshot files to retain (0 is unlimited).")
    max_wals: int = flag(UINT, 5, "Maximum number of write-ahead log files to retain (0 is unlimited).")
    memory_mlock: bool = flag(BOOL, False, "Lock the memory pages of the backend database in RAM.")
    quota_backend_bytes: int = flag(
        INT,
        0,
        "Backend size in bytes at which the space quota alarm is raised (0 is 2 GiB, negative is unlimited).",
    )
    auto_maintenance: bool = flag(
        BOOL,
        True,
        "Defragment when that frees enough space, clear this member's NOSPACE alarm once there is space, "
        "and repair a damaged database from a healthy member.",
    )
    scrub_period_s: float = flag(
        DURATION,
        24 * 3600.0,
        "Interval between background searches for damage in the database (0 disables them).",
    )
    compact_on_quota: bool = flag(
        BOOL, False, "Discard the oldest history when the backend nears its quota, before writes are refused."
    )
    backend_bbolt_freelist_type: str = flag(
        STRING, "map", "Type of the bbolt freelist.", no_effect="etcdpy does not use bbolt"
    )
    backend_batch_interval_s: float = flag(
        DURATION,
        0.0,
        "Maximum time before the backend transaction is committed (0 is 2s, or 100ms after 1 MiB of writes).",
    )
    backend_batch_limit: int = flag(
        INT, 0, "Maximum number of operations before the backend transaction is committed (0 is 10000)."
    )
    max_txn_ops: int = flag(UINT, 128, "Maximum number of operations in a transaction.")
    max_request_bytes: int = flag(UINT, 1_572_864, "Maximum size of a client request in bytes.")
    max_concurrent_streams: int = flag(
        UINT32,
        2**32 - 1,
        "Maximum number of concurrent HTTP/2 streams of a client connection. The default means 200,000.",
    )
    grpc_keepalive_min_time_s: float = flag(
        DURATION,
        5.0,
        "Minimum interval between the pings of a client. Not enforced on a TLS port that also serves HTTP.",
    )
    grpc_keepalive_interval_s: float = flag(
        DURATION, 7200.0, "Interval between the server's pings to a client (0 disables them)."
    )
    grpc_keepalive_timeout_s: float = flag(
        DURATION,
        20.0,
        "Time to wait for the response to a ping before the connection is closed (0 disables the timeout).",
    )
    socket_reuse_port: bool = flag(
        BOOL, False, "Set SO_REUSEPORT on listeners.", file_key="socket-options/reuse-port"
    )
    socket_reuse_address: bool = flag(
        BOOL,
        False,
        "Set SO_REUSEADDR on listeners.",
        file_key="socket-options/reuse-address",
        no_effect="listeners always have SO_REUSEADDR",
    )
    raft_read_timeout_s: float = flag(
        DURATION, 5.0, "Read timeout of connections between members (at least 5s).", file_key=None
    )
    raft_write_timeout_s: float = flag(
        DURATION, 5.0, "Write timeout of connections between members (at least 5s).", file_key=None
    )
    enable_grpc_gateway: bool = flag(BOOL, True, "Enable the JSON gateway for gRPC requests over HTTP.")
    enable_console: bool = flag(
        BOOL,
        False,
        "Serve the web console at /console/. Unless this flag is set, it is on for client URLs on loopback.",
    )
    feature_gates: str = flag(STRING, "", "Feature gates to set, as Gate=true,Other=false.")


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class ClusteringFlags:
    """Clustering"""

    initial_advertise_peer_urls: tuple[Url, ...] = flag(
        URLS, (PEER_URL_DEFAULT,), "This member's peer URLs to advertise to the rest of the cluster."
    )
    initial_cluster: str = flag(
        STRING, INITIAL_CLUSTER_DEFAULT, "Initial cluster configuration, as name=url,name=url."
    )
    initial_cluster_state: str = flag(
        choice("new", "existing"),
        "new",
        "Create a 'new' cluster or join an 'existing' one. Ignored if the member has data.",
    )
    initial_cluster_token: str = flag(
        STRING,
        "etcd-cluster",
        "Token for the new cluster. Clusters with different tokens have different ids, even with equal URLs.",
    )
    advertise_client_urls: tuple[Url, ...] = flag(
        URLS, (CLIENT_URL_DEFAULT,), "This member's client URLs to advertise to clients and other members."
    )
    join: tuple[Url, ...] = flag(
        JOIN_URLS,
        (),
        "Client URLs of a cluster. A member without data joins it, replacing its previous membership if any.",
    )
    join_optional_urls: tuple[Url, ...] = flag(
        JOIN_URLS,
        (),
        "Additional URLs for --join, such as a load balancer's. Bootstrap works even if they are down.",
    )
    join_user: str = flag(STRING, "", "User with the root role for --join (default root).", is_secret=True)
    join_password_file: str = flag(STRING, "", "Path to a file with the password for --join.")
    join_password: str = flag(
        STRING, "", "Password for --join. Only as ETCD_JOIN_PASSWORD or in a config file.", is_secret=True
    )
    join_cacert: str = flag(STRING, "", "Path to the CA certificates for --join (default --trusted-ca-file).")
    join_cert: str = flag(
        STRING, "", "Path to the client certificate for --join (default --client-cert-file, or --cert-file)."
    )
    join_key: str = flag(STRING, "", "Path to the key of --join-cert.")
    learner_serves_clients: bool = flag(
        BOOL,
        False,
        "Serve all client requests as a learner (a read replica). With --join, stay a learner.",
    )
    discovery: str = flag(STRING, "", "URL of a v2 discovery service.")
    discovery_fallback: str = flag(
        choice("exit", "proxy"),
        "exit",
        "Behavior when v2 discovery fails.",
        no_effect="v2 discovery is not supported, and 'proxy' is refused",
        file_key=None,
    )
    discovery_proxy: str = flag(
        STRING,
        "",
        "HTTP proxy for requests to the v2 discovery service.",
        no_effect="v2 discovery is not supported",
    )
    discovery_endpoints: tuple[str, ...] = flag(
        STRING_SET, (), "Endpoints of the v3 discovery service.", file_key=DISCOVERY + "endpoints"
    )
    discovery_token: str = flag(
        STRING, "", "Token of the cluster in the v3 discovery service.", file_key=DISCOVERY + "token"
    )
    discovery_dial_timeout_s: float = flag(
        DURATION, 2.0, "Dial timeout for v3 discovery.", file_key=DISCOVERY + "dial-timeout"
    )
    discovery_request_timeout_s: float = flag(
        DURATION, 5.0, "Request timeout for v3 discovery.", file_key=DISCOVERY + "request-timeout"
    )
    discovery_keepalive_time_s: float = flag(
        DURATION, 2.0, "Keepalive interval for v3 discovery.", file_key=DISCOVERY + "keepalive-time"
    )
    discovery_keepalive_timeout_s: float = flag(
        DURATION, 6.0, "Keepalive timeout for v3 discovery.", file_key=DISCOVERY + "keepalive-timeout"
    )
    discovery_insecure_transport: bool = flag(
        BOOL,
        True,
        "Disable transport security for v3 discovery.",
        file_key=DISCOVERY + "secure/insecure-transport",
    )
    discovery_insecure_skip_tls_verify: bool = flag(
        BOOL,
        False,
        "Skip verification of the server certificate in v3 discovery. Use it only for tests.",
        file_key=DISCOVERY + "secure/insecure-skip-tls-verify",
    )
    discovery_cert: str = flag(
        STRING, "", "Path to the client certificate for v3 discovery.", file_key=DISCOVERY + "secure/cert"
    )
    discovery_key: str = flag(
        STRING, "", "Path to the client key for v3 discovery.", file_key=DISCOVERY + "secure/key"
    )
    discovery_cacert: str = flag(
        STRING, "", "Path to the CA certificates for v3 discovery.", file_key=DISCOVERY + "secure/cacert"
    )
    discovery_user: str = flag(
        STRING,
        "",
        "User for v3 discovery, as username[:password].",
        file_key=DISCOVERY + "auth/username",
        is_secret=True,
    )
    discovery_password: str = flag(
        STRING,
        "",
        "Password for v3 discovery, if --discovery-user does not contain it.",
        file_key=DISCOVERY + "auth/password",
        is_secret=True,
    )
    discovery_srv: str = flag(STRING, "", "DNS domain whose SRV records list the initial cluster.")
    discovery_srv_name: str = flag(STRING, "", "Suffix of the service name in DNS discovery.")
    strict_reconfig_check: bool = flag(
        BOOL, True, "Reject membership changes that would cause loss of quorum."
    )
    pre_vote: bool = flag(BOOL, True, "Run an additional election phase that prevents needless elections.")
    auto_compaction_retention: str = flag(
        STRING,
        "0",
        "Retention of auto compaction: hours or a duration for 'periodic', revisions for 'revision' "
        "(0 disables it).",
    )
    auto_compaction_mode: str = flag(
        STRING, "periodic", "Interpretation of --auto-compaction-retention: 'periodic' or 'revision'."
    )
    enable_v2: bool = flag(BOOL, False, "Enable the v2 API, which etcd had until 3.5.")
    v2_allow_anonymous: bool = flag(
        BOOL,
        False,
        "Let everyone read and write v2 keys while authentication is enabled. "
        "By default, they need the Basic login of a user with the role root.",
    )
    v2_deprecation: str = flag(
        choice(V2_DEPRECATION_DEFAULT, "write-only-skip-check", "write-only-drop-data", "gone"),
        V2_DEPRECATION_DEFAULT,
        "Phase of the v2 store deprecation.",
        no_effect="the default always applies, as in etcd",
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class SecurityFlags:
    """Security"""

    cert_file: str = flag(
        STRING, "", "Path to the TLS certificate for the client port.", file_key=CLIENT_TLS + "cert-file"
    )
    key_file: str = flag(
        STRING, "", "Path to the TLS key for the client port.", file_key=CLIENT_TLS + "key-file"
    )
    client_cert_file: str = flag(
        STRING,
        "",
        "Path to the certificate for the member's own requests to the client port.",
        file_key=CLIENT_TLS + "client-cert-file",
    )
    client_key_file: str = flag(
        STRING,
        "",
        "Path to the key for the member's own requests to the client port.",
        file_key=CLIENT_TLS + "client-key-file",
    )
    client_cert_auth: bool = flag(
        BOOL, False, "Enable client certificate authentication.", file_key=CLIENT_TLS + "client-cert-auth"
    )
    client_crl_file: str = flag(
        STRING, "", "Path to the certificate revocation list for clients.", file_key=CLIENT_TLS + "crl-file"
    )
    client_cert_allowed_hostname: tuple[str, ...] = flag(
        STRING_LIST,
        (),
        "Allowed host names in client certificates, separated by commas.",
        file_key=CLIENT_TLS + "allowed-hostname",
    )
    trusted_ca_file: str = flag(
        STRING,
        "",
        "Path to the trusted CA certificates for the client port.",
        file_key=CLIENT_TLS + "trusted-ca-file",
    )
    auto_tls: bool = flag(
        BOOL, False, "Use a self-signed certificate for the client port.", file_key=CLIENT_TLS + "auto-tls"
    )
    peer_cert_file: str = flag(
        STRING, "", "Path to the TLS certificate for the peer port.", file_key=PEER_TLS + "cert-file"
    )
    peer_key_file: str = flag(
        STRING, "", "Path to the TLS key for the peer port.", file_key=PEER_TLS + "key-file"
    )
    peer_client_cert_file: str = flag(
        STRING,
        "",
        "Path to the certificate for connections to other members, if it is not --peer-cert-file.",
        file_key=PEER_TLS + "client-cert-file",
    )
    peer_client_key_file: str = flag(
        STRING,
        "",
        "Path to the key for connections to other members, if it is not --peer-key-file.",
        file_key=PEER_TLS + "client-key-file",
    )
    peer_client_cert_auth: bool = flag(
        BOOL,
        False,
        "Enable client certificate authentication for peers.",
        file_key=PEER_TLS + "client-cert-auth",
    )
    peer_trusted_ca_file: str = flag(
        STRING,
        "",
        "Path to the trusted CA certificates for the peer port.",
        file_key=PEER_TLS + "trusted-ca-file",
    )
    peer_cert_allowed_cn: tuple[str, ...] = flag(
        STRING_LIST,
        (),
        "Allowed common names in peer certificates, separated by commas.",
        file_key=PEER_TLS + "allowed-cn",
    )
    peer_cert_allowed_hostname: tuple[str, ...] = flag(
        STRING_LIST,
        (),
        "Allowed host names in peer certificates, separated by commas.",
        file_key=PEER_TLS + "allowed-hostname",
    )
    peer_auto_tls: bool = flag(
        BOOL, False, "Use a self-signed certificate for the peer port.", file_key=PEER_TLS + "auto-tls"
    )
    peer_crl_file: str = flag(
        STRING, "", "Path to the certificate revocation list for peers.", file_key=PEER_TLS + "crl-file"
    )
    peer_skip_client_san_verification: bool = flag(
        BOOL,
        False,
        "Skip the comparison of a peer's address with the SAN field of its certificate.",
        file_key=PEER_TLS + "skip-client-san-verification",
    )
    self_signed_cert_validity: int = flag(UINT, 1, "Validity period of self-signed certificates in years.")
    cipher_suites: tuple[str, ...] = flag(
        STRING_LIST, (), "Supported TLS 1.2 cipher suites, separated by commas (empty is the default set)."
    )
    tls_min_version: str = flag(STRING, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3.")
    tls_max_version: str = flag(STRING, "", "Maximum TLS version (empty is the highest supported one).")
    cors: tuple[str, ...] = flag(
        ORIGINS,
        ("*",),
        "Allowed origins for cross-origin resource sharing, separated by commas (* is all). Web pages of "
        "sites other than localhost and the member itself are refused unless this flag or --host-whitelist "
        "names them. Setting * allows all pages.",
    )
    host_whitelist: tuple[str, ...] = flag(
        HOST_NAMES,
        ("*",),
        "Acceptable host names in HTTP requests without TLS, separated by commas (empty or * is all). "
        "Web pages of these hosts can use the member if this is set; setting * allows all of them.",
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class AuthFlags:
    """Auth"""

    auth_token: str = flag(
        STRING, "simple", "Type of auth tokens and its options: 'simple', or 'jwt,sign-method=...'."
    )
    bcrypt_cost: int = flag(UINT, 10, "Cost of hashing passwords with bcrypt, from 4 to 31.")
    auth_token_ttl: int = flag(UINT, 300, "Time (in seconds) until an unused simple token expires.")


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class MonitoringFlags:
    """Profiling and Monitoring"""

    enable_pprof: bool = flag(
        BOOL, False, "Enable runtime profiling data at /debug/pprof/ on the client URLs."
    )
    metrics: str = flag(
        STRING, "basic", "Level of detail of exported metrics: 'basic', or 'extensive' with gRPC histograms."
    )
    listen_metrics_urls: tuple[Url, ...] = flag(
        URLS, (), "Additional URLs to listen on for metrics and health requests."
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class LoggingFlags:
    """Logging"""

    logger: str = flag(STRING, "zap", "Structured log format. Only 'zap' is supported.")
    log_outputs: tuple[str, ...] = flag(
        STRING_SET,
        ("default",),
        "Log outputs, separated by commas: stdout, stderr (default), systemd/journal, or file paths.",
    )
    log_level: str = flag(STRING, "info", "Log level: debug, info, warn, error, panic, or fatal.")
    log_format: str = flag(STRING, "json", "Log encoding: 'json' or 'console'.")
    enable_log_rotation: bool = flag(BOOL, False, "Enable rotation of a single log file.")
    log_rotation_config_json: str = flag(
        STRING,
        ROTATION_DEFAULT,
        "Configuration of log rotation: maxsize (MB), maxage (days), maxbackups, localtime, compress.",
    )
    warning_apply_duration_s: float = flag(
        DURATION, 0.1, "Log a warning if applying a request takes longer than this."
    )
    warning_unary_request_duration_s: float = flag(
        DURATION, 0.3, "Log a warning if a unary request takes longer than this. Off unless set."
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class AuditFlags:
    """Audit log"""

    audit_log_path: str = flag(
        STRING,
        "",
        "Record requests with their user and outcome in this file, or with '-' on standard output.",
    )
    audit_log_level: str = flag(
        choice(*AUDIT_LEVELS),
        "writes",
        "What the audit log records: 'admin' (accounts, members, maintenance, logins, lack of rights), "
        "'writes' (also changes of keys and leases) or 'all' (also reads and new watches).",
    )
    audit_log_maxsize: int = flag(UINT, 100, "Size in megabytes at which the audit log is rotated.")
    audit_log_maxbackup: int = flag(UINT, 10, "Number of rotated audit logs to keep. 0 keeps all.")
    audit_log_skip_users: tuple[str, ...] = flag(
        REPEATED,
        (),
        "Leave out the successful reads and writes of these users. A caller without a user is known by the "
        "common name of its certificate.",
    )
    audit_log_skip_prefixes: tuple[str, ...] = flag(
        REPEATED, (), "Leave out successful reads and writes of the keys with these prefixes."
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class BackupFlags:
    """Continuous backup"""

    backup_url: str = flag(
        STRING,
        "",
        "Archive all changes at this URL: file:///PATH, or with the backup extra s3://, gs:// or az://. "
        "Set it to none to confirm that this member should no longer be backed up.",
    )
    backup_retention_s: float = flag(
        LONG_DURATION, 7 * 24 * 3600.0, "How far back point-in-time recovery is possible, such as 36h or 30d."
    )
    backup_recipient: tuple[str, ...] = flag(
        REPEATED,
        (),
        "Public age key (age1...) used to encrypt the archive, or none. Can be repeated.",
    )
    backup_interval_s: float = flag(
        LONG_DURATION, 5.0, "Interval between uploads of changes to the archive, at least 100ms."
    )
    refuse_empty_bootstrap: bool = flag(
        BOOL,
        True,
        "Create no cluster while the archive has data or cannot be read, nor one without authentication if "
        "--join has a password. Joining is not affected.",
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class TracingFlags:
    """Distributed tracing"""

    enable_distributed_tracing: bool = flag(
        BOOL, False, "Enable distributed tracing with OpenTelemetry. Requires the tracing extra."
    )
    distributed_tracing_address: str = flag(
        STRING, "localhost:4317", "Address of the OpenTelemetry collector."
    )
    distributed_tracing_service_name: str = flag(
        STRING, "etcd", "Service name in traces. It has to be the same for all members."
    )
    distributed_tracing_instance_id: str = flag(
        STRING, "", "Instance id in traces. It has to be unique for each member."
    )
    distributed_tracing_sampling_rate: int = flag(INT, 0, "Number of samples to collect per million spans.")


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class FeatureFlags:
    """Features"""

    corrupt_check_time_s: float = flag(
        DURATION, 0.0, "Interval between corruption checks of the cluster (0 disables them)."
    )
    compact_hash_check_time_s: float = flag(
        DURATION,
        60.0,
        "Interval between compaction hash checks, if the feature gate CompactHashCheck is on.",
    )
    compaction_batch_limit: int = flag(
        INT, 0, "Maximum number of revisions deleted in one compaction batch (0 is 1000)."
    )
    compaction_sleep_interval_s: float = flag(
        DURATION, 0.0, "Pause between compaction batches (0 adapts it to the batch and the load)."
    )
    watch_progress_notify_interval_s: float = flag(
        DURATION, 0.0, "Interval between progress notifications of watches (0 is 10m)."
    )
    downgrade_check_time_s: float = flag(
        DURATION, 5.0, "Interval between checks of the downgrade status (0 disables them)."
    )
    bootstrap_defrag_threshold_megabytes: int = flag(
        UINT, 0, "Defragment the backend at start if that frees at least this many megabytes (0 disables it)."
    )
    max_learners: int = flag(
        INT, 1, "Maximum number of learners in the cluster. It has to be the same for all members."
    )


@dataclass(kw_only=True, init=False, repr=False, eq=False)
class UnsafeFlags:
    """Unsafe features"""

    force_new_cluster: bool = flag(
        BOOL, False, "Force the creation of a one-member cluster from existing data."
    )
    unsafe_no_fsync: bool = flag(
        BOOL, False, "Disable fsync. This is unsafe and causes data loss after a crash."
    )


SECTIONS = (
    MemberFlags,
    ClusteringFlags,
    SecurityFlags,
    AuthFlags,
    MonitoringFlags,
    LoggingFlags,
    AuditFlags,
    BackupFlags,
    TracingFlags,
    FeatureFlags,
    UnsafeFlags,
)


@dataclass(frozen=True, slots=True)
class Flag:
    """The definition of one setting, used by the parsers and by `--help`."""

    name: str
    attribute: str
    value_type: ValueType[Any]
    default: Any
    description: str
    section: str
    file_key: str | None
    is_secret: bool
    no_effect: str

    @property
    def help(self) -> str:
        """The description, with a note if the flag has no effect."""
        return f"{self.description} No effect: {self.no_effect}." if self.no_effect else self.description

    @property
    def variable(self) -> str:
        return variable_of(self.name)


def variable_of(name: str) -> str:
    """Return the name of the environment variable that sets a flag."""
    return "ETCD_" + name.upper().replace("-", "_")


def _flags() -> dict[str, Flag]:
    table = {}
    for section in SECTIONS:
        for declared in fields(section):
            value_type: ValueType[Any] = declared.metadata["value_type"]
            unit = value_type.unit
            assert declared.name.endswith(unit), f"{declared.name} does not end with its unit {unit}"
            name = declared.name.removesuffix(unit).replace("_", "-")
            details = {**declared.metadata, "section": section.__doc__ or ""}
            if details["file_key"] == "":
                details["file_key"] = name
            table[name] = Flag(name, declared.name, default=declared.default, **details)
    return table


# All flags by name, in the order of the sections.
FLAGS = _flags()

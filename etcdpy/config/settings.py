"""`Config`, the settings of one member: the value of every flag, and values derived from them.

A `Config` is constructed directly, or by `sources.load` from a command line, the environment or a file.
Placeholder values that mean "use the default" (an empty directory, a zero limit) are replaced by the default,
so that code reading a setting need not handle them. `validation.check` rejects the same combinations as etcd.
"""

import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
lazy from pathlib import Path

from etcdpy.config.feature_gates import enabled_features
from etcdpy.config.flags import (
    DATA_DIR_DEFAULT,
    FLAGS,
    INITIAL_CLUSTER_DEFAULT,
    NAME_DEFAULT,
    PEER_URL_DEFAULT,
    V2_DEPRECATION_DEFAULT,
    AuditFlags,
    AuthFlags,
    BackupFlags,
    ClusteringFlags,
    FeatureFlags,
    LoggingFlags,
    MemberFlags,
    MonitoringFlags,
    SecurityFlags,
    TracingFlags,
    UnsafeFlags,
)
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.durations import parse_duration
from etcdpy.state.auth import make_tokens
from etcdpy.state.auth.errors import BadTokenOptions
from etcdpy.state.cluster.urls import Url, parse_initial_cluster
lazy from etcdpy.config.unmet import Request
lazy from etcdpy.state.auth import Tokens

CATCHUP_ENTRIES_DEFAULT = 5_000
OLD_CATCHUP_FLAG = "experimental-snapshot-catchup-entries"
# Defaults that are used when a setting is zero or an empty string.
DEFAULTS_FOR_ZERO: Mapping[str, float | str] = {
    "auto_compaction_retention": "0",
    "log_format": "json",
    "max_concurrent_streams": 2**32 - 1,
    "snapshot_count": 10_000,
    "snapshot_catchup_entries": CATCHUP_ENTRIES_DEFAULT,
    "backend_batch_limit": 10_000,
    "compaction_batch_limit": 1_000,
    "watch_progress_notify_interval_s": 600.0,
    "warning_unary_request_duration_s": 0.3,
}
PEER_TIMEOUT_MIN_S = 5.0
HOUR_S = 3600
NONE = "none"


@dataclass(kw_only=True)
class Config(
    UnsafeFlags,
    FeatureFlags,
    TracingFlags,
    AuditFlags,
    BackupFlags,
    LoggingFlags,
    MonitoringFlags,
    AuthFlags,
    SecurityFlags,
    ClusteringFlags,
    MemberFlags,
):
    """All settings of a member.

    Attributes:
        explicit: the names of the flags that were set, from any source.
        unmet: the settings that are empty, misspelt, unreadable, or disabled by a config file.
        declined: the backup flags that were set to `none`. Their attributes are empty.
        has_detected_peer_url: the advertised peer URL is this machine's address, which no setting names.
        image_defaults: the flags that only the container image has set.
        allows_open: `ALLOW_NONE_AUTHENTICATION` is `yes`.
        follows_root_password: a changed root password replaces the stored one. Compose sets this.
    """

    explicit: frozenset[str] = frozenset()
    unmet: tuple[Request, ...] = field(default=(), compare=False)
    declined: frozenset[str] = frozenset()
    has_detected_peer_url: bool = field(default=False, compare=False)
    image_defaults: frozenset[str] = field(default=frozenset(), compare=False)
    allows_open: bool = field(default=False, compare=False)
    follows_root_password: bool = field(default=False, compare=False)

    def __post_init__(self) -> None:
        if self.backup_url == NONE:
            self.backup_url = ""
            self.declined = self.declined | {"backup-url"}
        if self.backup_recipient == (NONE,):
            self.backup_recipient = ()
            self.declined = self.declined | {"backup-recipient"}
        if self.data_dir == DATA_DIR_DEFAULT:
            self.data_dir = self.data_dir.parent / f"{self.name}.etcd"
        self.compaction_batch_limit = max(self.compaction_batch_limit, 0)
        for attribute, default in DEFAULTS_FOR_ZERO.items():
            if not getattr(self, attribute):
                setattr(self, attribute, default)
        self.raft_read_timeout_s = max(self.raft_read_timeout_s, PEER_TIMEOUT_MIN_S)
        self.raft_write_timeout_s = max(self.raft_write_timeout_s, PEER_TIMEOUT_MIN_S)
        # Like etcd, ignore the configured value of `--v2-deprecation`.
        self.v2_deprecation = V2_DEPRECATION_DEFAULT
        if self.initial_cluster == INITIAL_CLUSTER_DEFAULT and self.name != NAME_DEFAULT:
            self.initial_cluster = self.default_initial_cluster()

    @classmethod
    def for_test(cls, data_dir: Path) -> Config:
        """Create settings for a single-member cluster on free local ports, with short election timeouts."""
        client = Url("http://127.0.0.1:0")
        peer = PEER_URL_DEFAULT
        return cls(
            data_dir=data_dir,
            listen_client_urls=(client,),
            advertise_client_urls=(client,),
            listen_peer_urls=(Url("http://127.0.0.1:0"),),
            initial_advertise_peer_urls=(peer,),
            heartbeat_interval_ms=10,
            election_timeout_ms=100,
        )

    def default_initial_cluster(self) -> str:
        """Return an `--initial-cluster` value that contains only this member."""
        return ",".join(f"{self.name}={url}" for url in self.initial_advertise_peer_urls)

    @property
    def initial_urls_by_name(self) -> dict[str, tuple[Url, ...]]:
        """The peer URLs in `--initial-cluster` by member name; raises BadUrl."""
        return parse_initial_cluster(self.initial_cluster)

    @property
    def features(self) -> dict[str, bool]:
        """Whether each feature gate is enabled; raises BadFeatureGates."""
        return enabled_features(self.feature_gates)

    @property
    def is_joining(self) -> bool:
        return self.initial_cluster_state == "existing"

    @property
    def has_initial_cluster(self) -> bool:
        """Whether the user specified `--initial-cluster` instead of relying on the default."""
        defaults = (INITIAL_CLUSTER_DEFAULT, self.default_initial_cluster())
        is_given = self.is_set("initial-cluster") or self.initial_cluster not in defaults
        return is_given and bool(self.initial_cluster)

    @property
    def is_alone(self) -> bool:
        """Whether the settings name no other member, and no way to find one."""
        names = {entry.partition("=")[0] for entry in self.initial_cluster.split(",") if entry}
        return len(names) == 1 and not self.join and not self.is_joining

    @property
    def has_local_peer_port(self) -> bool:
        """Whether only programs on this machine can reach the peer port, also through a proxy."""
        return all(url.is_local for url in (*self.listen_peer_urls, *self.initial_advertise_peer_urls))

    @property
    def client_urls(self) -> tuple[Url, ...]:
        """The advertised client URLs, followed by the client URLs that the member listens on."""
        return (*self.advertise_client_urls, *self.listen_client_urls)

    @property
    def has_peer_tls(self) -> bool:
        """Whether connections between members may use TLS."""
        return any((self.peer_cert_file, self.peer_auto_tls, self.peer_trusted_ca_file, self.discovery_srv))

    @property
    def has_console(self) -> bool:
        """Whether the web console is served. Without `--enable-console`, it is served only locally."""
        if self.enable_console or self.is_set("enable-console"):
            return self.enable_console
        urls = self.listen_client_http_urls or self.listen_client_urls
        return self.enable_grpc_gateway and any(url.is_local for url in urls)

    @property
    def has_catchup_entries(self) -> bool:
        """Whether the user specified `--snapshot-catchup-entries`, or more entries than its default."""
        is_given = self.is_set("snapshot-catchup-entries") or OLD_CATCHUP_FLAG in self.explicit
        return is_given or self.snapshot_catchup_entries > CATCHUP_ENTRIES_DEFAULT

    @property
    def election_ticks(self) -> int:
        return self.election_timeout_ms // self.heartbeat_interval_ms

    @property
    def lease_ttl_min_s(self) -> int:
        """Minimum TTL of a lease. Shorter leases could expire before a new leader can receive a renewal."""
        ticks = 3 * self.election_ticks // 2
        return math.ceil(ticks * self.heartbeat_interval_ms / 1000)

    @property
    def compaction_retention(self) -> float:
        """The auto-compaction retention in seconds or revisions, or 0 if disabled. Raises ConfigError."""
        text = self.auto_compaction_retention
        if text.isascii() and text.removeprefix("+").isdigit():
            return int(text) * (HOUR_S if self.auto_compaction_mode == "periodic" else 1)
        try:
            return parse_duration(text)
        except ValueError as error:
            hint = "write --auto-compaction-retention as a whole number or as a duration such as 30m or 72h"
            raise ConfigError(f"error parsing CompactionRetention: {error}", hint=hint) from None

    def create_tokens(self) -> Tokens:
        """Create the auth token provider. For JWT tokens, this reads the key files.

        Raises:
            ConfigError: `--auth-token` is invalid.
        """
        try:
            return make_tokens(
                self.auth_token,
                self.auth_token_ttl,
                clock=time.monotonic,
                unix_clock=lambda: time.time_ns() / 1e9,
                parse_duration=parse_duration,
            )
        except BadTokenOptions as error:
            raise ConfigError(str(error)) from error

    def requests(self, *names: str) -> list[Request]:
        """Return the `unmet` requests for those of these settings that the user has not also given."""
        wanted = set(names) - (self.explicit - self.image_defaults)
        return [request for request in self.unmet if wanted.intersection(request.names)]

    def is_set(self, name: str) -> bool:
        """Return whether the flag was set, from any source."""
        assert name in FLAGS, name
        return name in self.explicit

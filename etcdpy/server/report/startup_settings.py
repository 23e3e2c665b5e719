"""The settings in a member's "starting an etcd server" log line. The field names match etcd's."""

import os

from etcdpy.config.feature_gates import parse_gates
from etcdpy.config.help import build_info
from etcdpy.foundation.compilation import is_compiled
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.server.apply.quota import QUOTA_BYTES_DEFAULT
from etcdpy.server.process.processors import processor_count
from etcdpy.state.cluster.urls import BadUrl, format_initial_cluster
lazy from etcdpy.config.settings import Config


def settings(config: Config, *, is_initialized: bool, local_address: str | None) -> dict[str, object]:
    """Return the fields of the log line.

    Args:
        is_initialized: whether the member has data.
        local_address: the address from which the member connects to its peers, if one is set.
    """
    # etcd stores a revision count in a duration field, so it is logged as nanoseconds.
    unit = 1 if config.auto_compaction_mode == "periodic" else 1e9
    retention = duration_text(config.compaction_retention / unit)
    return {
        **build_info(),
        "compiled": is_compiled(),
        "max-cpu-set": processor_count(),
        "max-cpu-available": os.cpu_count(),
        "member-initialized": is_initialized,
        "name": config.name,
        "data-dir": str(config.data_dir),
        "wal-dir": str(config.wal_dir or ""),
        "wal-dir-dedicated": str(config.wal_dir or ""),
        "member-dir": str(config.data_dir / "member"),
        "force-new-cluster": config.force_new_cluster,
        "heartbeat-interval": duration_text(config.heartbeat_interval_ms / 1000),
        "election-timeout": duration_text(config.election_ticks * config.heartbeat_interval_ms / 1000),
        "initial-election-tick-advance": config.initial_election_tick_advance,
        "snapshot-count": config.snapshot_count,
        "max-wals": config.max_wals,
        "max-snapshots": config.max_snapshots,
        "snapshot-catchup-entries": config.snapshot_catchup_entries,
        "initial-advertise-peer-urls": config.initial_advertise_peer_urls,
        "listen-peer-urls": config.listen_peer_urls,
        "advertise-client-urls": config.advertise_client_urls,
        "listen-client-urls": config.listen_client_urls,
        "listen-metrics-urls": config.listen_metrics_urls,
        "local-address": local_address or "",
        "cors": config.cors,
        "host-whitelist": config.host_whitelist,
        "initial-cluster": "" if is_initialized else _initial_cluster(config),
        "initial-cluster-state": config.initial_cluster_state,
        "initial-cluster-token": config.discovery_token or config.initial_cluster_token,
        "quota-backend-bytes": config.quota_backend_bytes or QUOTA_BYTES_DEFAULT,
        "max-request-bytes": config.max_request_bytes,
        "max-concurrent-streams": config.max_concurrent_streams,
        "pre-vote": config.pre_vote,
        "feature-gates": _feature_gates(config.feature_gates),
        "initial-corrupt-check": config.features["InitialCorruptCheck"],
        "corrupt-check-time-interval": duration_text(config.corrupt_check_time_s),
        "compact-check-time-interval": duration_text(config.compact_hash_check_time_s),
        "auto-compaction-mode": config.auto_compaction_mode,
        "auto-compaction-retention": retention,
        "auto-compaction-interval": retention,
        "discovery-token": config.discovery_token,
        "discovery-endpoints": ",".join(map(hide_in_setting, config.discovery_endpoints)),
        "discovery-dial-timeout": duration_text(config.discovery_dial_timeout_s),
        "discovery-request-timeout": duration_text(config.discovery_request_timeout_s),
        "discovery-keepalive-time": duration_text(config.discovery_keepalive_time_s),
        "discovery-keepalive-timeout": duration_text(config.discovery_keepalive_timeout_s),
        "discovery-insecure-transport": config.discovery_insecure_transport,
        "discovery-insecure-skip-tls-verify": config.discovery_insecure_skip_tls_verify,
        "discovery-cert": config.discovery_cert,
        "discovery-key": config.discovery_key,
        "discovery-cacert": config.discovery_cacert,
        "discovery-user": config.discovery_user.partition(":")[0],
        "downgrade-check-interval": duration_text(config.downgrade_check_time_s),
        "max-learners": config.max_learners,
        "v2-deprecation": config.v2_deprecation,
    }


def _initial_cluster(config: Config) -> str:
    if config.discovery_endpoints:
        return config.default_initial_cluster()
    try:
        return format_initial_cluster(config.initial_urls_by_name)
    except BadUrl:
        return config.initial_cluster


def _feature_gates(text: str) -> str:
    return ",".join(sorted(f"{name}={str(on).lower()}" for name, on in parse_gates(text).items()))

"""Parses the values that doctor's rules need from a member's `/metrics` and `/debug/vars`."""

import json
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from etcdpy.config.shared_flags import SHARED_FLAGS
from etcdpy.operations.doctor.observations import Backup, Certificate, Durations, Integrity, Metrics, Volume
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    Series = list[tuple[dict[str, str], float]]

# The flags that the rules use. All other flags are dropped immediately, because they may contain secrets.
FLAGS: Final = (
    *SHARED_FLAGS,
    *("listen-client-urls", "listen-peer-urls", "initial-advertise-peer-urls"),
    *("client-cert-auth", "peer-client-cert-auth", "force-new-cluster"),
)
_LOG_SYNCS: Final = "etcd_disk_wal_fsync_duration_seconds"
_COMMITS: Final = "etcd_disk_backend_commit_duration_seconds"
_ROUND_TRIPS: Final = "etcd_network_peer_round_trip_time_seconds"
_SENT_BYTES: Final = "etcd_network_peer_sent_bytes_total"
_WRITABLE_BYTES: Final = "etcdpy_volume_writable_bytes"
_UNARCHIVED_AGE: Final = "etcdpy_backup_unarchived_age_seconds"
_DROPPED_AUDIT_LINES: Final = "etcdpy_audit_dropped_lines_total"
_REPLICA_LAG: Final = "etcdpy_replica_lag_seconds"
_SPLIT_BRAIN: Final = "etcdpy_split_brain"
_OTHER_CLUSTER: Final = "etcdpy_recovery_other_cluster"
_LEFT_OUT_WRITES: Final = "etcdpy_recovery_left_out_writes"
_SERIES: Final = re.compile(
    rf"^((?:{_LOG_SYNCS}|{_COMMITS}|{_ROUND_TRIPS}|etcd_server_|etcd_debugging_mvcc_|etcd_network_active_peers"
    rf"|{_SENT_BYTES}|process_start_time_seconds|etcdpy_)\w*+)"
    r"(?:\{(.*)\})? (\S+)$",
    re.MULTILINE,
)
_LABEL: Final = re.compile(r'\b(\w+)="((?>[^"\\]|\\.)*+)"')
_ESCAPE: Final = re.compile(r"\\(.)")


def parse_metrics(text: str) -> Metrics:
    """Parse Prometheus' text format. Raises ValueError if the metrics do not come from a member."""
    series = _parse_series(text)

    def value(name: str) -> float:
        return series[name][0][1] if series[name] else 0.0

    def labels_of(name: str) -> dict[str, str]:
        return series[name][0][0] if series[name] else {}

    if "server_id" not in labels_of("etcd_server_id"):
        raise ValueError("they are not those of a member")
    peers = {labels.get("To", "") for labels, _ in series[f"{_ROUND_TRIPS}_sum"]}
    sizes = {labels.get("volume", ""): int(size) for labels, size in series["etcdpy_volume_size_bytes"]}
    available = {
        labels.get("volume", ""): int(free) for labels, free in series["etcdpy_volume_available_bytes"]
    }
    return Metrics(
        member_id=int(labels_of("etcd_server_id")["server_id"], 16),
        is_etcdpy="Python" in labels_of("etcd_server_go_version").get("server_go_version", ""),
        release=labels_of("etcdpy_build_info").get("version", ""),
        has_leader=value("etcd_server_has_leader") > 0,
        is_learner=value("etcd_server_is_learner") > 0,
        replica_lag_s=value(_REPLICA_LAG) if series[_REPLICA_LAG] else None,
        log_end=(int(value("etcdpy_log_last_term")), int(value("etcdpy_log_last_index"))),
        listed=tuple(_listed_member(labels) for labels, _ in series["etcdpy_member_info"]),
        cluster_id=int(labels_of("etcdpy_member_info").get("cluster_id", "0"), 16),
        is_restored=value("etcdpy_restored") > 0,
        switchover_names=tuple(labels.get("member", "") for labels, _ in series["etcdpy_switchover_target"]),
        started_at=value("etcdpy_start_timestamp_seconds") or value("process_start_time_seconds") or None,
        leader_changes=int(value("etcd_server_leader_changes_seen_total")),
        quota_bytes=int(value("etcd_server_quota_backend_bytes")),
        keys=int(value("etcd_debugging_mvcc_keys_total")),
        compact_revision=int(value("etcd_debugging_mvcc_compact_revision")),
        compacted_at=value("etcd_debugging_mvcc_db_compaction_last"),
        log_syncs=_durations(series, _LOG_SYNCS),
        commits=_durations(series, _COMMITS),
        round_trips={int(peer, 16): _durations(series, _ROUND_TRIPS, peer) for peer in peers},
        connected_peers=_remotes_in(series["etcd_network_active_peers"]),
        foreign_peers=_remotes_in(series["etcdpy_history_mismatch"]),
        sent_bytes={int(labels.get("To", ""), 16): int(count) for labels, count in series[_SENT_BYTES]},
        history_id=int(labels_of("etcdpy_history_info").get("history_id", "0"), 16),
        split_clusters=_clusters_in(series[_SPLIT_BRAIN]),
        other_clusters=_clusters_in(series[_OTHER_CLUSTER]),
        fenced_members=tuple(old.get("member", "") for old, _ in series["etcdpy_recovery_fenced_member"]),
        left_out_writes={old.get("member", ""): int(writes) for old, writes in series[_LEFT_OUT_WRITES]},
        volumes=tuple(Volume(name, sizes[name], free) for name, free in available.items() if name in sizes),
        writable_bytes=int(value(_WRITABLE_BYTES)) if series[_WRITABLE_BYTES] else None,
        flags={name.replace("_", "-"): text for name, text in labels_of("etcdpy_flags_info").items()},
        is_peer_url_ignored=value("etcdpy_peer_url_ignored") > 0,
        has_container_network=value("etcdpy_container_network") > 0,
        deployment=labels_of("etcdpy_deployment_info").get("deployment", ""),
        is_join_login_refused=value("etcdpy_join_login_refused") > 0,
        certificates=tuple(
            (labels.get("flag", ""), Certificate(labels.get("subject", ""), time))
            for labels, time in series["etcdpy_certificate_expiry_timestamp_seconds"]
        ),
        slowed_clients=int(value("etcdpy_clients_slowed")),
        busy_ratio=value("etcdpy_event_loop_busy_ratio"),
        dropped_audit_lines=int(value(_DROPPED_AUDIT_LINES)) if series[_DROPPED_AUDIT_LINES] else None,
        lost_backup_flags=tuple(
            labels.get("flag", "") for labels, lost in series["etcdpy_backup_protection_lost"] if lost
        ),
        backup=_backup(value) if series[_UNARCHIVED_AGE] else None,
        integrity=_integrity(value, series),
    )


def _parse_series(text: str) -> defaultdict[str, Series]:
    series: defaultdict[str, Series] = defaultdict(list)
    for name, label_text, number in _SERIES.findall(text):
        if math.isfinite(float(number)):
            series[name].append((_parse_labels(label_text), float(number)))
    return series


def _durations(series: defaultdict[str, Series], name: str, to: str | None = None) -> Durations:
    buckets = [(labels, count) for labels, count in series[f"{name}_bucket"] if labels.get("To") == to]
    return Durations(
        tuple(sorted((float(labels.get("le", "")), int(count)) for labels, count in buckets)),
        sum(seconds for labels, seconds in series[f"{name}_sum"] if labels.get("To") == to),
    )


def _listed_member(labels: dict[str, str]) -> pb.Member:
    return pb.Member(
        ID=int(labels.get("id", ""), 16),
        name=labels.get("name"),
        isLearner=labels.get("is_learner") == "true",
        peerURLs=labels.get("peer_urls", "").split(),
        clientURLs=labels.get("client_urls", "").split(),
    )


def _remotes_in(series: Series) -> frozenset[int]:
    return frozenset(int(labels.get("Remote", ""), 16) for labels, count in series if count > 0)


def _clusters_in(series: Series) -> tuple[tuple[str, str], ...]:
    return tuple((other.get("cluster_id", ""), other.get("peer_urls", "")) for other, _ in series)


def _parse_labels(text: str) -> dict[str, str]:
    def unescape(found: re.Match[str]) -> str:
        return "\n" if found[1] == "n" else found[1]

    return {name: _ESCAPE.sub(unescape, value) for name, value in _LABEL.findall(text)}


def _backup(value: Callable[[str], float]) -> Backup:
    return Backup(
        unarchived_age_s=value(_UNARCHIVED_AGE),
        archived_revision=int(value("etcdpy_backup_archived_revision")),
        is_uploader=value("etcdpy_backup_uploader") > 0,
        is_upload_failing=value("etcdpy_backup_upload_failing") > 0,
        gap_closed_at=value("etcdpy_backup_last_gap_timestamp_seconds") or None,
        began_empty_at=value("etcdpy_backup_empty_bootstrap_timestamp_seconds") or None,
        pruning_failures=int(value("etcdpy_backup_pruning_failures")),
        is_damaged=value("etcdpy_backup_damaged") > 0,
        damage_found_at=value("etcdpy_backup_last_damage_timestamp_seconds") or None,
        checked_at=value("etcdpy_backup_last_check_timestamp_seconds") or None,
        read_at=value("etcdpy_backup_last_full_read_timestamp_seconds") or None,
    )


def _integrity(value: Callable[[str], float], series: defaultdict[str, Series]) -> Integrity:
    disagreements = series["etcdpy_db_disagreement"]
    obstacles = series["etcdpy_db_repair_obstacle_info"]
    obstacle = obstacles[0][0] if obstacles else {}
    reason = obstacle.get("reason", "")
    return Integrity(
        is_damaged=value("etcdpy_db_damaged") > 0,
        is_halted=value("etcdpy_db_halted") > 0,
        is_last_copy=value("etcdpy_db_last_copy") > 0,
        differing_peers=frozenset(
            int(labels.get("peer", ""), 16) for labels, differs in disagreements if differs
        ),
        is_outvoted=value("etcdpy_db_outvoted") > 0,
        tie=next((labels.get("subject", "") for labels, _ in series["etcdpy_db_tie"]), ""),
        is_flush_stalled=value("etcdpy_db_flush_stalled") > 0,
        obstacle=reason,
        obstacle_code=obstacle.get("code", ""),
        repairs=int(value("etcdpy_db_recent_repairs")),
        scrubbed_at=value("etcdpy_scrub_last_pass_timestamp_seconds"),
        scrub_findings=int(value("etcdpy_scrub_findings")),
        scrub_period_s=value("etcdpy_scrub_period_seconds"),
    )


def parse_command_line(variables: str) -> dict[str, str]:
    """Return the values of `FLAGS` from the command line in `/debug/vars`. Raises ValueError."""
    fields = json.loads(variables)
    arguments = fields.get("cmdline") if isinstance(fields, dict) else None
    if not isinstance(arguments, list):
        raise ValueError("there is no command line")
    flags = _flags(map(str, arguments))
    if "config-file" in flags:  # etcd then ignores all other flags
        return {}
    for port in ("", "peer-"):
        if flags.get(f"{port}trusted-ca-file"):  # a CA file alone makes etcd require client certificates
            flags[f"{port}client-cert-auth"] = "true"
    if "auth-token" in flags:  # keep only the token type, not its options
        flags["auth-token"] = flags["auth-token"].partition(",")[0]
    return {name: flags[name] for name in FLAGS if name in flags}


def _flags(arguments: Iterable[str]) -> dict[str, str]:
    """Parse `-name`, `--name=value` and `--name value`."""
    flags = {}
    waiting = ""
    for argument in arguments:
        if argument.startswith("-"):
            name, equals, text = argument.lstrip("-").partition("=")
            flags[name] = text if equals else "true"
            waiting = "" if equals else name
        elif waiting:
            flags[waiting] = argument
            waiting = ""
    return flags

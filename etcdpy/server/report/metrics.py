"""A member's Prometheus metrics: all of etcd's metrics except the connection metrics.

The values are collected on each scrape, which takes about as long as a hundred requests. Some etcd metrics
measure steps that etcdpy does not have, such as page rebalancing. Those are reported with the right count and
a duration of zero.
"""

import platform
from collections.abc import Iterator, Mapping

from etcdpy.config.feature_gates import GATES, STAGES, enabled_stages
from etcdpy.config.logs.line_queue import dropped_lines
from etcdpy.config.shared_flags import reported_values
from etcdpy.foundation.deployment import own_deployment_label
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.metrics import Family, Histogram, doubling, labels
from etcdpy.proto.version import ETCD_VERSION, __version__
from etcdpy.server.apply.alarms import name_of
from etcdpy.server.report.container import has_container_network
from etcdpy.server.report.metric_names import family, single, times
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.disk.log_writer import RaftStorage
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.space.space import Space
lazy from etcdpy.server.startup.force_flag import ForceFlag
lazy from etcdpy.server.tasks.tasks import BackgroundTasks

_COMMIT_BOUNDS = doubling(0.001, 14)
_INDEX_BOUNDS = doubling(0.5, 14)


def member_families(
    member: Member, background: BackgroundTasks, storage: RaftStorage, unix_s: float
) -> Iterator[Family]:
    """Yield all metrics. `unix_s` is the current time."""
    yield from _identity(member, background.force_flag)
    yield from _raft(member)
    if member.is_read_replica:
        yield single("etcdpy_replica_lag_seconds", background.replica_lag.seconds)
    yield from _sites(member)
    yield from _applying(member)
    yield from _scheduler(member)
    yield from _requests(member)
    yield from _mvcc(member)
    yield from _compaction(member, unix_s)
    yield from _watching(member)
    yield from _leases(member)
    yield from _backend(member)
    yield from _damage(member, background)
    yield from _space(background.space)
    yield from _log(member, storage)
    yield single("etcdpy_log_lines_dropped_total", dropped_lines())
    yield from _old_store()
    yield single("etcd_debugging_mvcc_range_total", _range_count(member))


def _labelled(name: str, **values: str) -> Family:
    """Return a metric whose only value is 1."""
    made = family(name)
    made.add(1, labels(**values))
    return made


def _by_label(name: str, label: str, values: Mapping[str, float]) -> Family:
    """Return a metric that has one series for each value of a label."""
    made = family(name)
    for key, value in values.items():
        made.add(value, labels(**{label: key}))
    return made


def _identity(member: Member, force_flag: ForceFlag) -> Iterator[Family]:
    version = member.state.membership.cluster_version
    if version is not None:
        yield _labelled("etcd_cluster_version", cluster_version=f"{version.major}.{version.minor}")
    python = f"{platform.python_implementation()} {platform.python_version()}"
    yield _labelled("etcd_server_version", server_version=ETCD_VERSION)
    yield _labelled("etcd_server_go_version", server_go_version=python)
    yield _labelled("etcdpy_build_info", version=__version__)
    yield _labelled("etcd_server_id", server_id=f"{member.member_id:x}")
    yield _flags(member.config, force_flag)
    yield single("etcdpy_container_network", int(has_container_network()))
    if label := own_deployment_label():
        yield _labelled("etcdpy_deployment_info", deployment=label)
    yield _known_peers(member)
    yield from _history_id(member)
    features = family("etcd_server_feature_enabled")
    for name, on in member.config.features.items():
        features.add(int(on), labels(name=name, stage=GATES[name].stage.value))
    for name, on in enabled_stages(member.config.feature_gates).items():
        features.add(int(on), labels(name=name, stage=STAGES[name].value))
    yield features
    alarms = family("etcd_debugging_server_alarms")
    for alarm in member.state.alarms.list():
        kind = name_of(alarm.alarm)
        alarms.add(1, labels(server_id=f"{alarm.memberID:x}", alarm_type=kind))
    yield alarms
    yield single("etcd_debugging_auth_revision", member.state.auth.revision)


def _flags(config: Config, force_flag: ForceFlag) -> Family:
    """Return the effective values of the flags that `doctor` checks. A CA file implies certificate auth."""
    return _labelled(
        "etcdpy_flags_info",
        **{name.replace("-", "_"): value for name, value in reported_values(config).items()},
        force_new_cluster=_go_bool(force_flag.is_left_set),
        data_dir=printable(str(config.data_dir.absolute())),
        wal_dir=printable(str(config.wal_dir.absolute())) if config.wal_dir else "",
        listen_client_urls=",".join(config.listen_client_urls),
        initial_advertise_peer_urls=",".join(config.initial_advertise_peer_urls),
        listen_peer_urls=",".join(config.listen_peer_urls),
        client_cert_auth=_go_bool(config.client_cert_auth or bool(config.trusted_ca_file)),
        peer_client_cert_auth=_go_bool(config.peer_client_cert_auth or bool(config.peer_trusted_ca_file)),
    )


def _history_id(member: Member) -> Iterator[Family]:
    history_id = member.history_id
    if history_id.value:
        yield _labelled("etcdpy_history_info", history_id=f"{history_id.value:x}")
    refused = {f"{member_id:x}": 1 for member_id in sorted(history_id.foreign)}
    yield _by_label("etcdpy_history_mismatch", "Remote", refused)


def _known_peers(member: Member) -> Family:
    """Return the metric with value 1 for each member, including this one, and 0 for each removed member."""
    known = family("etcd_network_known_peers")
    membership = member.state.membership
    remotes = dict.fromkeys(membership.removed_ids, 0) | {record.id: 1 for record in membership.members}
    for remote, value in sorted(remotes.items()):
        known.add(value, labels(Local=f"{member.member_id:x}", Remote=f"{remote:x}"))
    return known


def _raft(member: Member) -> Iterator[Family]:
    counters = member.metrics
    yield single("etcd_server_has_leader", int(member.leader_id != 0))
    yield single("etcd_server_is_leader", int(member.is_leader))
    yield single("etcd_server_is_learner", int(member.is_learner))
    yield single("etcd_server_leader_changes_seen_total", counters.leader_changes)
    yield single("etcd_server_heartbeat_send_failures_total", counters.late_heartbeats)
    yield single("etcd_server_learner_promote_successes", counters.promotions)
    yield _by_label("etcd_server_learner_promote_failures", "Reason", counters.failed_promotions)
    yield single("etcd_server_slow_read_indexes_total", member.reads.slow)
    yield single("etcd_server_read_indexes_failed_total", member.reads.failed)


def _sites(member: Member) -> Iterator[Family]:
    """Yield what doctor needs for a switchover, and for a failover, during which nobody can log in."""
    yield single("etcdpy_restored", int(bool(member.history_id.lineage.origin)))
    yield single("etcdpy_log_last_index", member.node.last_index)
    yield single("etcdpy_log_last_term", member.node.term_at(member.node.last_index) or 0)
    records = member.state.membership.members
    if member.config.learner_serves_clients:
        names = {record.name: 1 for record in records if record.id in member.switchover.wanted}
        yield _by_label("etcdpy_switchover_target", "member", names)
    listed = family("etcdpy_member_info")
    for record in records if member.is_read_replica and not member.leader_id else ():
        ids = {"cluster_id": f"{member.cluster_id:x}", "id": f"{record.id:x}", "name": record.name}
        urls = {"peer_urls": " ".join(record.peer_urls), "client_urls": " ".join(record.client_urls)}
        listed.add(1, labels(**ids, **urls, is_learner=_go_bool(record.is_learner)))
    yield listed


def _applying(member: Member) -> Iterator[Family]:
    counters = member.metrics
    yield single("etcd_server_proposals_applied_total", member.applied_index)
    yield single("etcd_server_proposals_committed_total", member.commit_index)
    yield single("etcd_server_proposals_pending", len(member.inbox.pending))
    yield single("etcd_server_proposals_failed_total", counters.proposals_failed)
    yield single("etcd_server_slow_apply_total", counters.slow_applies)
    yield single("etcd_server_snapshot_apply_in_progress_total", counters.installing_snapshot)
    durations = family("etcd_server_apply_duration_seconds")
    for (kind, success), histogram in sorted(counters.applied.items()):
        op = "unknown" if kind == "auth_status" else _go_name(kind)  # as in etcd
        durations.add_histogram(histogram, labels(version="v3", op=op, success=_go_bool(success)))
    yield durations


def _scheduler(member: Member) -> Iterator[Family]:
    yield times("etcdpy_event_loop_delay_seconds", member.metrics.loop_delays_s)
    backlog = family("etcdpy_scheduler_backlog")
    busy = family("etcdpy_scheduler_busy_seconds_total")
    for work in member.scheduler.kinds:
        backlog.add(work.backlog(), labels(kind=work.name))
        busy.add(work.busy_s, labels(kind=work.name))
    yield backlog
    yield busy


def _requests(member: Member) -> Iterator[Family]:
    counters = member.metrics
    requests = family("etcd_server_request_duration_seconds")
    for (kind, success), histogram in sorted(counters.requests.histograms.items()):
        requests.add_histogram(histogram, labels(type=_go_name(kind), success=_go_bool(success)))
    yield requests
    ranges = family("etcd_server_range_duration_seconds")
    for success, histogram in ((False, counters.reads.failed_s), (True, counters.reads.succeeded_s)):
        if histogram.count:
            ranges.add_histogram(histogram, labels(success=_go_bool(success)))
    yield ranges


def _go_name(kind: str) -> str:
    """Convert an InternalRaftRequest field name to its Go name (CamelCase)."""
    return "".join(word.capitalize() for word in kind.split("_"))


def _go_bool(value: bool) -> str:
    return str(value).lower()


def _range_count(member: Member) -> int:
    return member.metrics.reads.count + member.state.store.metrics.ranges


def _mvcc(member: Member) -> Iterator[Family]:
    store = member.state.store
    counters = store.metrics
    yield single("etcd_mvcc_range_total", _range_count(member))
    yield single("etcd_mvcc_put_total", counters.puts)
    yield single("etcd_mvcc_delete_total", counters.deletes)
    yield single("etcd_mvcc_txn_total", counters.txns)
    yield single("etcd_debugging_mvcc_total_put_size_in_bytes", counters.put_bytes)
    yield single("etcd_debugging_mvcc_keys_total", store.counts.total)
    yield single("etcd_debugging_mvcc_current_revision", store.revision)
    yield single("etcd_debugging_mvcc_compact_revision", store.compact_revision)
    yield times("etcd_mvcc_hash_duration_seconds", counters.hashes_s)
    yield times("etcd_mvcc_hash_rev_duration_seconds", counters.revision_hashes_s)


def _compaction(member: Member, unix_s: float) -> Iterator[Family]:
    counters = member.state.store.metrics
    prefix = "etcd_debugging_mvcc_"
    ended_at = counters.compaction_ended_at
    last = 0 if ended_at is None else int(unix_s - (member.clock() - ended_at))
    yield single(prefix + "db_compaction_keys_total", counters.compacted_records)
    yield single(prefix + "db_compaction_last", last)
    yield times(prefix + "db_compaction_pause_duration_milliseconds", counters.compaction_pauses_ms)
    yield times(prefix + "db_compaction_total_duration_milliseconds", counters.compactions_ms)
    # Index and records are compacted in the same steps, so there are no separate pauses for the index.
    index_pauses_ms = _without_time(counters.compactions_ms.count, _INDEX_BOUNDS)
    yield times(prefix + "index_compaction_pause_duration_milliseconds", index_pauses_ms)


def _watching(member: Member) -> Iterator[Family]:
    hub = member.state.hub
    prefix = "etcd_debugging_mvcc_"
    yield single(prefix + "events_total", hub.delivered_events)
    # Always 0: a slow watcher stores only its revision, not pending events.
    yield single(prefix + "pending_events_total", 0)
    yield single(prefix + "watch_stream_total", hub.streams)
    yield single(prefix + "watcher_total", hub.synced_watchers + hub.slow_watchers)
    yield single(prefix + "slow_watcher_total", hub.slow_watchers)
    sending = member.metrics.watching
    prefix = "etcd_debugging_server_watch_send_loop_"
    yield times(prefix + "control_stream_duration_seconds", sending.controls_s)
    yield times(prefix + "progress_duration_seconds", sending.intervals_s)
    yield times(prefix + "watch_stream_duration_per_event_seconds", sending.events_s)
    yield times(prefix + "watch_stream_duration_seconds", sending.responses_s)


def _leases(member: Member) -> Iterator[Family]:
    counters = member.state.lessor.metrics
    prefix = "etcd_debugging_lease_"
    yield single(prefix + "granted_total", counters.granted)
    yield single(prefix + "revoked_total", counters.revoked)
    yield single(prefix + "renewed_total", counters.renewed)
    yield times(prefix + "ttl_total", counters.ttls_s)
    yield single("etcd_debugging_server_lease_expired_total", member.metrics.leases_expired)


def _without_time(count: int, bounds: tuple[float, ...]) -> Histogram:
    """Return a histogram of `count` zero durations, for a step that exists only in etcd."""
    histogram = Histogram(bounds)
    histogram.observe(0, count)
    return histogram


def _backend(member: Member) -> Iterator[Family]:
    backend = member.state.backend
    counters = backend.metrics
    prefix = "etcd_debugging_disk_backend_commit_"
    no_time = _without_time(counters.commits_s.count, _COMMIT_BOUNDS)
    yield times("etcd_disk_backend_commit_duration_seconds", counters.commits_s)
    yield times(prefix + "rebalance_duration_seconds", no_time)
    yield times(prefix + "spill_duration_seconds", no_time)
    yield times(prefix + "write_duration_seconds", counters.writes_s)
    yield times("etcd_disk_backend_defrag_duration_seconds", counters.defragments_s)
    yield times("etcd_disk_backend_snapshot_duration_seconds", counters.snapshots_s)
    yield single("etcd_disk_defrag_inflight", counters.defragmenting)
    yield single("etcd_mvcc_db_total_size_in_bytes", backend.quota_bytes)
    yield single("etcd_mvcc_db_total_size_in_use_in_bytes", backend.live_bytes)
    yield single("etcdpy_db_file_size_bytes", backend.size_bytes)
    yield single("etcd_mvcc_db_open_read_transactions", backend.open_readers)
    yield single("etcd_server_quota_backend_bytes", member.state.quota.limit_bytes)


def _damage(member: Member, background: BackgroundTasks) -> Iterator[Family]:
    damage = member.state.damage
    repair = background.repair
    scrubber = background.scrubber
    yield single("etcdpy_db_damaged", int(damage.is_found))
    yield single("etcdpy_db_halted", int(damage.is_halted))
    yield single("etcdpy_db_last_copy", int(damage.is_last_copy))
    yield single("etcdpy_db_disagreements", len(damage.opponents))
    yield _by_label("etcdpy_db_disagreement", "peer", {f"{member_id:x}": 1 for member_id in damage.opponents})
    yield single("etcdpy_db_outvoted", int(damage.is_outvoted))
    if tie := background.comparison.standing.tie:
        yield _labelled("etcdpy_db_tie", subject=tie)
    yield single("etcdpy_db_flush_stalled", int(damage.is_stalled))
    yield single("etcdpy_db_recent_repairs", repair.repairs)
    if obstacle := repair.obstacle:
        yield _labelled("etcdpy_db_repair_obstacle_info", code=obstacle.code, reason=obstacle.text)
    yield single("etcdpy_start_timestamp_seconds", scrubber.created_at)
    yield single("etcdpy_scrub_findings", scrubber.found)
    yield single("etcdpy_scrub_last_pass_timestamp_seconds", scrubber.ended_at)
    yield single("etcdpy_scrub_period_seconds", member.config.scrub_period_s)


def _space(space: Space) -> Iterator[Family]:
    actions = {action.name.lower(): count for action, count in space.actions.counts.items()}
    yield _by_label("etcdpy_maintenance_actions_total", "action", actions)
    volumes = space.volumes.by_name.items()
    yield _by_label(
        "etcdpy_volume_size_bytes", "volume", {name: volume.size_bytes for name, volume in volumes}
    )
    available = {name: volume.available_bytes for name, volume in volumes}
    yield _by_label("etcdpy_volume_available_bytes", "volume", available)
    writable = family("etcdpy_volume_writable_bytes")
    if space.volumes.writable_bytes is not None:
        writable.add(space.volumes.writable_bytes)
    yield writable


def _log(member: Member, storage: RaftStorage) -> Iterator[Family]:
    log = storage.log_metrics
    files = storage.files_metrics
    counters = member.metrics
    yield times("etcd_disk_wal_fsync_duration_seconds", log.syncs_s)
    yield times("etcd_disk_wal_write_duration_seconds", log.writes_s)
    yield single("etcd_disk_wal_write_bytes_total", log.written_bytes)
    yield times("etcd_snap_fsync_duration_seconds", files.syncs_s)
    yield times("etcd_debugging_snap_save_marshalling_duration_seconds", files.encodes_s)
    yield times("etcd_debugging_snap_save_total_duration_seconds", files.saves_s)
    yield times("etcd_snap_db_fsync_duration_seconds", counters.received_database_syncs_s)
    yield times("etcd_snap_db_save_total_duration_seconds", counters.received_databases_s)


def _old_store() -> Iterator[Family]:
    """Yield etcd's v2 store metrics, which are always zero here."""
    prefix = "etcd_debugging_store_"
    for name in ("expires_total", "watchers", "watch_requests_total"):
        yield single(prefix + name, 0)

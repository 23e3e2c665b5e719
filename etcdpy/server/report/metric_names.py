"""Names and help texts of a member's metrics, by type. Those that start with `etcd_` are taken from etcd.

Most `etcdpy_backup_` metrics exist only with `--backup-url`.
"""

from etcdpy.foundation.metrics import Family, Histogram

COUNTERS = {
    "etcd_debugging_lease_granted_total": "The total number of granted leases.",
    "etcd_debugging_lease_renewed_total": "The number of renewed leases seen by the leader.",
    "etcd_debugging_lease_revoked_total": "The total number of revoked leases.",
    "etcd_debugging_mvcc_db_compaction_keys_total": "Total number of db keys compacted.",
    "etcd_debugging_mvcc_events_total": "Total number of events sent by this member.",
    "etcd_debugging_server_lease_expired_total": "The total number of expired leases.",
    "etcd_debugging_store_expires_total": "Total number of expired keys.",
    "etcd_debugging_store_watch_requests_total": (
        "Total number of incoming watch requests (new or reestablished)."
    ),
    "etcd_mvcc_delete_total": "Total number of deletes seen by this member.",
    "etcd_mvcc_put_total": "Total number of puts seen by this member.",
    "etcd_mvcc_range_total": "Total number of ranges seen by this member.",
    "etcd_mvcc_txn_total": "Total number of txns seen by this member.",
    "etcd_server_heartbeat_send_failures_total": (
        "The total number of leader heartbeat send failures (likely overloaded from slow disk)."
    ),
    "etcd_server_leader_changes_seen_total": "The number of leader changes seen.",
    "etcd_server_learner_promote_failures": (
        "The total number of failed learner promotions (likely learner not ready) while this member is "
        "leader."
    ),
    "etcd_server_learner_promote_successes": (
        "The total number of successful learner promotions while this member is leader."
    ),
    "etcd_server_proposals_failed_total": "The total number of failed proposals seen.",
    "etcd_server_read_indexes_failed_total": "The total number of failed read indexes seen.",
    "etcd_server_slow_apply_total": (
        "The total number of slow apply requests (likely overloaded from slow disk)."
    ),
    "etcd_server_slow_read_indexes_total": (
        "The total number of pending read indexes not in sync with leader's or timed out read index requests."
    ),
    "etcdpy_log_lines_dropped_total": "Log lines dropped because an output was blocked or failed.",
    "etcdpy_maintenance_actions_total": "Number of automatic space maintenance actions.",
    "etcdpy_scheduler_busy_seconds_total": "Event loop time spent on this kind of long-running work.",
    "etcdpy_backup_failures_total": "Number of failed attempts to read or write the archive.",
    "etcdpy_backup_gaps_total": "Number of gaps in the archive that this member has closed.",
    # etcd 3.7 lacks this metric, but dashboards for etcd 3.5 use it.
    "etcd_debugging_mvcc_range_total": "Deprecated: use etcd_mvcc_range_total.",
}
GAUGES = {
    "etcd_cluster_version": (
        "Which version is running. 1 for 'cluster_version' label with current cluster version"
    ),
    "etcd_debugging_auth_revision": "The current revision of auth store.",
    "etcd_debugging_mvcc_compact_revision": "The revision of the last compaction in store.",
    "etcd_debugging_mvcc_current_revision": "The current revision of store.",
    "etcd_debugging_mvcc_db_compaction_last": (
        "The unix time of the last db compaction. Resets to 0 on start."
    ),
    "etcd_debugging_mvcc_keys_total": "Total number of keys.",
    "etcd_debugging_mvcc_pending_events_total": "Total number of pending events to be sent.",
    "etcd_debugging_mvcc_slow_watcher_total": "Total number of unsynced slow watchers.",
    "etcd_debugging_mvcc_total_put_size_in_bytes": "The total size of put kv pairs seen by this member.",
    "etcd_debugging_mvcc_watch_stream_total": "Total number of watch streams.",
    "etcd_debugging_mvcc_watcher_total": "Total number of watchers.",
    "etcd_debugging_server_alarms": (
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' "
        "label with type of this alarm"
    ),
    "etcd_debugging_store_watchers": "Count of currently active watchers.",
    "etcd_disk_defrag_inflight": (
        "Whether or not defrag is active on the member. 1 means active, 0 means not."
    ),
    "etcd_disk_wal_write_bytes_total": "Total number of bytes written in WAL.",
    "etcd_mvcc_db_open_read_transactions": "The number of currently open read transactions",
    "etcd_mvcc_db_total_size_in_bytes": (
        "Total size of the underlying database physically allocated in bytes."
    ),
    "etcd_mvcc_db_total_size_in_use_in_bytes": (
        "Total size of the underlying database logically in use in bytes."
    ),
    "etcd_network_known_peers": "The current number of known peers.",
    "etcd_server_feature_enabled": "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
    "etcd_server_go_version": (
        "Which Go version server is running with. 1 for 'server_go_version' label with current version."
    ),
    "etcd_server_has_leader": "Whether or not a leader exists. 1 is existence, 0 is not.",
    "etcd_server_id": "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
    "etcd_server_is_leader": "Whether or not this member is a leader. 1 if is, 0 otherwise.",
    "etcd_server_is_learner": "Whether or not this member is a learner. 1 if is, 0 otherwise.",
    "etcd_server_proposals_applied_total": "The total number of consensus proposals applied.",
    "etcd_server_proposals_committed_total": "The total number of consensus proposals committed.",
    "etcd_server_proposals_pending": "The current number of pending proposals to commit.",
    "etcd_server_quota_backend_bytes": "Current backend storage quota size in bytes.",
    "etcd_server_snapshot_apply_in_progress_total": (
        "1 if the server is applying the incoming snapshot. 0 if none."
    ),
    "etcd_server_version": "Which version is running. 1 for 'server_version' label with current version.",
    "etcdpy_build_info": "Always 1, labeled with the version of etcdpy.",
    "etcdpy_certificate_expiry_timestamp_seconds": "When a certificate or CA of a flag expires.",
    "etcdpy_peer_url_ignored": "1 if the cluster has other URLs than --initial-advertise-peer-urls.",
    "etcdpy_container_network": "1 in a container of Docker or Podman that has its own network.",
    "etcdpy_deployment_info": "1 in Compose or a StatefulSet, whose members or name the label has.",
    "etcdpy_replica_lag_seconds": "This replica has all writes older than this; +Inf until it catches up.",
    "etcdpy_log_last_index": "The index of the last entry in the log.",
    "etcdpy_log_last_term": "The term of the last entry in the log.",
    "etcdpy_member_info": "1 for each member of the cluster. Only a read replica without a leader has it.",
    "etcdpy_switchover_target": "1 for each member that an unfinished switchover should leave as a voter.",
    "etcdpy_restored": "1 if the cluster began with a restore or a recovery.",
    "etcdpy_start_timestamp_seconds": "When the member started, or joined again without exiting.",
    "etcdpy_join_login_refused": "1 if the cluster would refuse this member's password for --join.",
    "etcdpy_db_file_size_bytes": (
        "Size of the database file, including the tables that do not count towards the quota."
    ),
    "etcdpy_db_damaged": "1 while the database is known to be damaged.",
    "etcdpy_db_halted": "1 while damage keeps this member from applying entries.",
    "etcdpy_db_last_copy": "1 while the database is damaged and no healthy member is reachable.",
    "etcdpy_db_disagreements": "Number of peers whose data is known to differ from this member's.",
    "etcdpy_db_disagreement": "1 for each peer whose data is known to differ from this member's.",
    "etcdpy_db_tie": "1 while no majority decides a difference in the `subject`. Only `keys` stops clients.",
    "etcdpy_db_outvoted": "1 while a majority of the voters has equal data that differs from this member's.",
    "etcdpy_db_flush_stalled": "1 while a flush of the database hangs and holds back writes.",
    "etcdpy_db_recent_repairs": "Number of repairs of the database within the last day.",
    "etcdpy_db_repair_obstacle_info": "Always 1, labeled with why the damage is not being repaired.",
    "etcdpy_scrub_findings": "Number of findings of the scrubber's last pass.",
    "etcdpy_scrub_last_pass_timestamp_seconds": "When the scrubber's last pass ended; 0 if none has.",
    "etcdpy_scrub_period_seconds": "The value of --scrub-period.",
    "etcdpy_flags_info": "Always 1. The labels hold the flags that `etcdpyctl doctor` checks.",
    "etcdpy_history_info": "Always 1, labeled with the history ID. Absent if there is none.",
    "etcdpy_history_mismatch": "1 for each peer that is refused because of its history id or origin.",
    "etcdpy_split_brain": "1 for each other cluster of a recovery that has a leader, as this one has.",
    "etcdpy_recovery_left_out_writes": "Writes that only an old member, or its set-aside data, may have.",
    "etcdpy_recovery_fenced_member": "1 for each running old member that a recovery has fenced.",
    "etcdpy_recovery_other_cluster": "1 for each other cluster of a recovery that has a running member.",
    "etcdpy_scheduler_backlog": (
        "Items (RPCs, entries, leases, watchers, revisions or hashes) queued for this kind of work."
    ),
    "etcdpy_volume_available_bytes": "Free space on the volume of the database or of the log.",
    "etcdpy_volume_size_bytes": "Size of the volume of the database or of the log.",
    "etcdpy_volume_writable_bytes": "Bytes of requests that fit on the volumes; absent if space is ample.",
    "etcdpy_backup_protection_lost": "1 for each backup flag that was dropped or is empty.",
    "etcdpy_backup_archived_index": "Index up to which all changes are known to be archived.",
    "etcdpy_backup_archived_revision": "Newest revision that is known to be archived.",
    "etcdpy_backup_damaged": (
        "1 if a missing or damaged file was found and no base snapshot has replaced it yet."
    ),
    "etcdpy_backup_empty_bootstrap_timestamp_seconds": (
        "When this cluster began without the data of an earlier timeline in its archive; 0 if it did not."
    ),
    "etcdpy_backup_last_base_timestamp_seconds": (
        "Time of the newest known base snapshot; 0 if there is none."
    ),
    "etcdpy_backup_last_check_timestamp_seconds": "When the file sizes were last checked; 0 if never.",
    "etcdpy_backup_last_damage_timestamp_seconds": (
        "When missing or damaged files were last found; 0 if never."
    ),
    "etcdpy_backup_last_full_read_timestamp_seconds": "When all needed files were last read; 0 if never.",
    "etcdpy_backup_last_gap_timestamp_seconds": "When this member last closed a gap; 0 if never.",
    "etcdpy_backup_pruning_failures": "Consecutive failed attempts to remove old files.",
    "etcdpy_backup_unarchived_age_seconds": (
        "Age of the oldest change that is not known to be restorable from the archive; 0 if there is none."
    ),
    "etcdpy_backup_upload_failing": "1 while this member's attempts to continue the archive fail.",
    "etcdpy_backup_uploader": "Whether this member writes the archive. 1 if it does, 0 otherwise.",
}
HISTOGRAMS = {
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds": (
        "The latency distributions of commit.rebalance called by bboltdb backend."
    ),
    "etcd_debugging_disk_backend_commit_spill_duration_seconds": (
        "The latency distributions of commit.spill called by bboltdb backend."
    ),
    "etcd_debugging_disk_backend_commit_write_duration_seconds": (
        "The latency distributions of commit.write called by bboltdb backend."
    ),
    "etcd_debugging_lease_ttl_total": "Bucketed histogram of lease TTLs.",
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": (
        "Bucketed histogram of db compaction pause duration."
    ),
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": (
        "Bucketed histogram of db compaction total duration."
    ),
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": (
        "Bucketed histogram of index compaction pause duration."
    ),
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds": (
        "The total duration in seconds of running through the send loop control stream response."
    ),
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds": (
        "The total duration in seconds of running through the progress loop control stream response."
    ),
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds": (
        "The average duration in seconds of running through the send loop watch stream response, per event."
    ),
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds": (
        "The total duration in seconds of running through the send loop watch stream response all events."
    ),
    "etcd_debugging_snap_save_marshalling_duration_seconds": (
        "The marshalling cost distributions of save called by snapshot."
    ),
    "etcd_debugging_snap_save_total_duration_seconds": (
        "The total latency distributions of save called by snapshot."
    ),
    "etcd_disk_backend_commit_duration_seconds": "The latency distributions of commit called by backend.",
    "etcd_disk_backend_defrag_duration_seconds": "The latency distribution of backend defragmentation.",
    "etcd_disk_backend_snapshot_duration_seconds": "The latency distribution of backend snapshots.",
    "etcd_disk_wal_fsync_duration_seconds": "The latency distributions of fsync called by WAL.",
    "etcd_disk_wal_write_duration_seconds": "The latency distributions of write called by WAL.",
    "etcd_mvcc_hash_duration_seconds": "The latency distribution of storage hash operation.",
    "etcd_mvcc_hash_rev_duration_seconds": "The latency distribution of storage hash by revision operation.",
    "etcd_server_apply_duration_seconds": "The latency distributions of v2 apply called by backend.",
    "etcd_server_range_duration_seconds": "The latency distributions of txn.Range",
    "etcd_server_request_duration_seconds": "Response latency distribution in seconds for each type.",
    "etcd_snap_db_fsync_duration_seconds": "The latency distributions of fsyncing .snap.db file",
    "etcd_snap_db_save_total_duration_seconds": "The total latency distributions of v3 snapshot save",
    "etcd_snap_fsync_duration_seconds": "The latency distributions of fsync called by snap.",
    "etcdpy_event_loop_delay_seconds": "Delay of the heartbeat timer on the event loop.",
}
_KINDS = {"counter": COUNTERS, "gauge": GAUGES, "histogram": HISTOGRAMS}


def family(name: str) -> Family:
    """Return an empty metric family for a name in one of the tables."""
    [(kind, text)] = [(kind, texts[name]) for kind, texts in _KINDS.items() if name in texts]
    return Family(name, kind, text)


def single(name: str, value: float) -> Family:
    """Return a metric with one value and no labels."""
    made = family(name)
    made.add(value)
    return made


def times(name: str, histogram: Histogram) -> Family:
    """Return a histogram without labels."""
    made = family(name)
    made.add_histogram(histogram)
    return made

# Run with `promtool test rules alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
- name: a healthy cluster causes no alert
  interval: 1m
  input_series:
  - {series: 'up{job="etcd", instance="a"}', values: 1x60}
  - {series: 'up{job="etcd", instance="b"}', values: 1x60}
  - {series: 'up{job="etcd", instance="c"}', values: 1x60}
  - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_replica_lag_seconds{job="etcd", instance="d"}', values: 1x58 45 1}
  # One election.
  - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: 1x20 2x40}
  - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: 0x20 3x40}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="0.256"}', values: 0+600x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="0.256"}', values: 0+600x60}
  - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="2", le="0.1024"}', values: 0+2x60}
  - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="2", le="+Inf"}', values: 0+2x60}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: 80x60}
  - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 100x60}
  - {series: 'etcdpy_event_loop_delay_seconds_bucket{job="etcd", instance="a", le="0.064"}', values: 0+599x60}
  - {series: 'etcdpy_event_loop_delay_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  # Mistakes of clients, streams that end, and the writes that one election has failed.
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+600x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OutOfRange"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="PermissionDenied"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Canceled"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.Lease", grpc_method="LeaseRevoke", grpc_code="NotFound"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.Auth", grpc_method="Authenticate", grpc_code="InvalidArgument"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.Auth", grpc_method="Authenticate", grpc_code="Unknown"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="v3electionpb.Election", grpc_method="Leader", grpc_code="Unknown"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="bidi_stream", grpc_service="etcdserverpb.Watch", grpc_method="Watch", grpc_code="Canceled"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="bidi_stream", grpc_service="etcdserverpb.Lease", grpc_method="LeaseKeepAlive", grpc_code="Unavailable"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: 0+60x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0x20 50x40}
  # A rare slow read, and compactions that always take long.
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Range", le="0.256"}', values: 0+599x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Range", le="1.024"}', values: 0+600x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Range", le="+Inf"}', values: 0+600x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Compaction", le="1.024"}', values: 0x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Compaction", le="+Inf"}', values: 0+1x60}
  # A long compaction that makes progress.
  - {series: 'etcdpy_scheduler_backlog{job="etcd", instance="a", kind="compaction"}', values: 900000-10000x60}
  # Damage that was compacted away in time. The first pass has not ended on a, and the scrubber is off on b.
  - {series: 'etcdpy_db_damaged{job="etcd", instance="a"}', values: 0x30 1x2 0x26}
  - {series: 'etcdpy_db_recent_repairs{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcdpy_scrub_last_pass_timestamp_seconds{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcdpy_scrub_period_seconds{job="etcd", instance="a"}', values: 86400x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: -200000x60}
  - {series: 'etcdpy_scrub_period_seconds{job="etcd", instance="b"}', values: 0x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="b"}', values: -300000x60}
  # A difference that a repair has ended at once, and a flush that was late once.
  - {series: 'etcdpy_db_disagreements{job="etcd", instance="a"}', values: 0x58 1 0}
  - {series: 'etcdpy_db_outvoted{job="etcd", instance="a"}', values: 0x58 1 0}
  - {series: 'etcdpy_db_flush_stalled{job="etcd", instance="a"}', values: 0x58 1 0}
  # Pruning has met an outage of the store.
  - {series: 'etcdpy_backup_pruning_failures{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_backup_damaged{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcdpy_backup_last_damage_timestamp_seconds{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcdpy_backup_last_check_timestamp_seconds{job="etcd", instance="a"}', values: 1x60}
  # A disarmed alarm in etcd.
  - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", server_id="1", alarm_type="NOSPACE"}', values: 0x60}
  - {series: 'etcdpy_volume_size_bytes{job="etcd", instance="a", volume="data"}', values: 1000x60}
  - {series: 'etcdpy_volume_available_bytes{job="etcd", instance="a", volume="data"}', values: 300x60}
  - {series: 'etcdpy_audit_dropped_lines_total{job="etcd", instance="a"}', values: 5x60}
  - {series: 'process_open_fds{job="etcd", instance="a"}', values: 100x60}
  - {series: 'process_max_fds{job="etcd", instance="a"}', values: 1000x60}
  - {series: 'certmanager_certificate_expiration_timestamp_seconds{name="etcd-member"}', values: 7776000x60}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 60m, exp_samples: []}

- name: each failure causes its alert
  interval: 1m
  input_series:
  - {series: 'up{job="etcd", instance="a"}', values: 1x60}
  - {series: 'up{job="etcd", instance="b"}', values: 0x60}
  - {series: 'up{job="etcd", instance="c"}', values: 1x30 0x30}
  - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: 0+1x60}
  - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: 0+1x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="0.512"}', values: 0+500x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="1.024"}', values: 0+600x60}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="0.512"}', values: 0+500x60}
  - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="1.024"}', values: 0+600x60}
  - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="2", le="0.1024"}', values: 0+1x60}
  - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="2", le="0.2048"}', values: 0+2x60}
  - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="2", le="+Inf"}', values: 0+2x60}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: 95x60}
  - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 100x60}
  - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", server_id="1", alarm_type="NOSPACE"}', values: 1x60}
  - {series: 'etcdpy_event_loop_delay_seconds_bucket{job="etcd", instance="a", le="0.128"}', values: 0+500x60}
  - {series: 'etcdpy_event_loop_delay_seconds_bucket{job="etcd", instance="a", le="0.256"}', values: 0+600x60}
  - {series: 'etcdpy_event_loop_delay_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+600x60}
  - {series: 'etcdpy_scheduler_backlog{job="etcd", instance="a", kind="watches"}', values: 2000+10x60}
  - {series: 'etcdpy_volume_size_bytes{job="etcd", instance="a", volume="data"}', values: 1000x60}
  - {series: 'etcdpy_volume_available_bytes{job="etcd", instance="a", volume="data"}', values: 150x60}
  - {series: 'etcdpy_volume_size_bytes{job="etcd", instance="a", volume="wal"}', values: 1000x60}
  - {series: 'etcdpy_volume_available_bytes{job="etcd", instance="a", volume="wal"}', values: 600-4x60}
  - {series: 'etcdpy_backup_unarchived_age_seconds{job="etcd", instance="a"}', values: 0+60x60}
  - {series: 'etcdpy_backup_failures_total{job="etcd", instance="a"}', values: 0+12x60}
  - {series: 'etcdpy_backup_pruning_failures{job="etcd", instance="a"}', values: 3x60}
  - {series: 'etcdpy_backup_damaged{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_backup_last_damage_timestamp_seconds{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_backup_protection_lost{job="etcd", instance="a", flag="backup-url"}', values: 1x60}
  - {series: 'etcdpy_db_damaged{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_db_disagreements{job="etcd", instance="b"}', values: 2x60}
  - {series: 'etcdpy_replica_lag_seconds{job="etcd", instance="b"}', values: 1+60x60}
  - {series: 'etcdpy_split_brain{job="etcd", instance="b", cluster_id="1"}', values: 1x60}
  # Many good reads do not hide the writes.
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+60000x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: 0+570x60}
  - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+30x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Put", le="0.512"}', values: 0+500x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Put", le="1.024"}', values: 0+600x60}
  - {series: 'etcd_server_request_duration_seconds_bucket{job="etcd", instance="a", success="true", type="Put", le="+Inf"}', values: 0+600x60}
  # Only b needs a decision, because a has found damage.
  - {series: 'etcdpy_db_outvoted{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_db_outvoted{job="etcd", instance="b"}', values: 1x60}
  - {series: 'etcdpy_db_damaged{job="etcd", instance="b"}', values: 0x60}
  - {series: 'etcdpy_db_flush_stalled{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_db_recent_repairs{job="etcd", instance="a"}', values: 1x60}
  - {series: 'etcdpy_scrub_last_pass_timestamp_seconds{job="etcd", instance="a"}', values: 0x60}
  - {series: 'etcdpy_scrub_period_seconds{job="etcd", instance="a"}', values: 86400x60}
  - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: -300000x60}
  - {series: 'etcdpy_audit_dropped_lines_total{job="etcd", instance="a"}', values: 0+1x60}
  - {series: 'process_open_fds{job="etcd", instance="a"}', values: 900x60}
  - {series: 'process_max_fds{job="etcd", instance="a"}', values: 1000x60}
  - {series: 'certmanager_certificate_expiration_timestamp_seconds{name="etcd-member"}', values: 86400x70}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 60m
    exp_samples:
    - {labels: '{alertname="EtcdAlarm"}', value: 1}
    - {labels: '{alertname="EtcdAuditLinesDropped"}', value: 1}
    - {labels: '{alertname="EtcdBacklogPersists"}', value: 1}
    - {labels: '{alertname="EtcdBackupDamaged"}', value: 1}
    - {labels: '{alertname="EtcdBackupFails"}', value: 1}
    - {labels: '{alertname="EtcdBackupLags"}', value: 1}
    - {labels: '{alertname="EtcdBackupLostFiles"}', value: 1}
    - {labels: '{alertname="EtcdBackupNotPruned"}', value: 1}
    - {labels: '{alertname="EtcdBackupProtectionLost"}', value: 1}
    - {labels: '{alertname="EtcdCertificateExpires"}', value: 1}
    - {labels: '{alertname="EtcdDatabaseDamaged"}', value: 1}
    - {labels: '{alertname="EtcdDatabaseRepaired"}', value: 1}
    - {labels: '{alertname="EtcdEventLoopDelayed"}', value: 1}
    - {labels: '{alertname="EtcdFewFileDescriptors"}', value: 1}
    - {labels: '{alertname="EtcdFlushStalled"}', value: 1}
    - {labels: '{alertname="EtcdLeaderChangesOften"}', value: 1}
    - {labels: '{alertname="EtcdMemberDown"}', value: 2}
    - {labels: '{alertname="EtcdMemberOutvoted"}', value: 1}
    - {labels: '{alertname="EtcdMembersDiffer"}', value: 1}
    - {labels: '{alertname="EtcdNoLeader"}', value: 1}
    - {labels: '{alertname="EtcdProposalsFail"}', value: 1}
    - {labels: '{alertname="EtcdQuorumLost"}', value: 1}
    - {labels: '{alertname="EtcdQuotaNearlyFull"}', value: 1}
    - {labels: '{alertname="EtcdReplicaLags"}', value: 1}
    - {labels: '{alertname="EtcdRequestsFail"}', value: 1}
    - {labels: '{alertname="EtcdRequestsSlow"}', value: 1}
    - {labels: '{alertname="EtcdScrubOverdue"}', value: 1}
    - {labels: '{alertname="EtcdSlowCommit"}', value: 1}
    - {labels: '{alertname="EtcdSlowFsync"}', value: 1}
    - {labels: '{alertname="EtcdSlowPeer"}', value: 1}
    - {labels: '{alertname="EtcdSplitBrain"}', value: 1}
    - {labels: '{alertname="EtcdVolumeFillsUp"}', value: 2}

- name: only voters count for the quorum
  interval: 1m
  input_series:
  # One of two voters and a learner are running.
  - {series: 'up{job="etcd-lost", instance="a"}', values: 1x60}
  - {series: 'up{job="etcd-lost", instance="b"}', values: 0x60}
  - {series: 'up{job="etcd-lost", instance="c"}', values: 1x60}
  - {series: 'etcd_server_is_learner{job="etcd-lost", instance="c"}', values: 1x60}
  # Two of three voters are running, one of which was a learner. Another learner is down.
  - {series: 'up{job="etcd-kept", instance="a"}', values: 1x60}
  - {series: 'up{job="etcd-kept", instance="b"}', values: 0x60}
  - {series: 'up{job="etcd-kept", instance="c"}', values: 1x60}
  - {series: 'etcd_server_is_learner{job="etcd-kept", instance="c"}', values: 1x10 0x50}
  - {series: 'up{job="etcd-kept", instance="d"}', values: 1x10 0x50}
  - {series: 'etcd_server_is_learner{job="etcd-kept", instance="d"}', values: 1x10 stale}
  promql_expr_test:
  - expr: count by (job) (ALERTS{alertname="EtcdQuorumLost", alertstate="firing"})
    eval_time: 60m
    exp_samples:
    - {labels: '{job="etcd-lost"}', value: 1}

- name: the voters of a lost site do not count after a failover
  interval: 1m
  input_series:
  # The site of a is lost at 10m. The replica b is recovered at 20m, and loses its own quorum at 40m.
  - {series: 'up{job="etcd", instance="a"}', values: 1x9 0x50}
  - {series: 'etcd_server_is_learner{job="etcd", instance="a"}', values: 0x9 stale}
  - {series: 'etcd_server_is_leader{job="etcd", instance="a"}', values: 1x9 stale}
  - {series: 'up{job="etcd", instance="b"}', values: 1x60}
  - {series: 'etcd_server_is_learner{job="etcd", instance="b"}', values: 1x19 0x40}
  - {series: 'etcd_server_is_leader{job="etcd", instance="b"}', values: 0x19 1x19 0x20}
  - {series: 'etcd_server_has_leader{job="etcd", instance="b"}', values: 1x9 0x9 1x19 0x20}
  - {series: 'etcdpy_replica_lag_seconds{job="etcd", instance="b"}', values: 1x9 60+60x9 stale}
  promql_expr_test:
  - expr: &critical count by (alertname) (ALERTS{severity="critical", alertstate="firing"})
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="EtcdQuorumLost"}', value: 1}
  - {expr: *critical, eval_time: 30m, exp_samples: []}
  - expr: *critical
    eval_time: 50m
    exp_samples:
    - {labels: '{alertname="EtcdNoLeader"}', value: 1}
    - {labels: '{alertname="EtcdQuorumLost"}', value: 1}

- name: a switchover and its way back raise no alert
  interval: 70s  # scrapes are not aligned with the rules' evaluations
  input_series:
  # The leader moves twice. In between, this old process joins again, and begins a new check of its data.
  - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: 1x19 2 1x2 2x36}
  - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: -1000000x60}
  - {series: 'etcdpy_start_timestamp_seconds{job="etcd", instance="a"}', values: -1000000x20 1260x39}
  - {series: 'etcdpy_scrub_last_pass_timestamp_seconds{job="etcd", instance="a"}', values: 1x20 0x39}
  - {series: 'etcdpy_scrub_period_seconds{job="etcd", instance="a"}', values: 86400x60}
  promql_expr_test:
  - {expr: 'count_over_time(ALERTS[1h])', eval_time: 60m, exp_samples: []}

- name: a certificate's alert needs no cert-manager, and ends with its renewal
  interval: 1m
  input_series:
  - {series: 'etcdpy_certificate_expiry_timestamp_seconds{job="etcd", instance="a", flag="cert-file", subject="CN=a"}', values: 90000x70 7776000x10}
  - {series: 'etcdpy_certificate_expiry_timestamp_seconds{job="etcd", instance="a", flag="peer-cert-file", subject="CN=a"}', values: 90000x70 7776000x10}
  - {series: 'etcdpy_certificate_expiry_timestamp_seconds{job="etcd", instance="a", flag="trusted-ca-file", subject="CN=ca"}', values: 7776000x80}
  alert_rule_test:
  - alertname: EtcdCertificateExpires
    eval_time: 60m
    exp_alerts:
    - exp_labels: {job: etcd, instance: a, subject: CN=a, severity: critical}
      exp_annotations:
        runbook_url: docs/operate/alerts.md#etcdcertificateexpires
        description: The certificate CN=a has 1d 0h 0m 0s left. Renew it, because new connections fail once it has expired.
  - {alertname: EtcdCertificateExpires, eval_time: 75m, exp_alerts: []}

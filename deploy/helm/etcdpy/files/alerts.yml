# Generated from deploy/prometheus by `python -m tests.deploy.generate`.
# Alerts for clusters of etcdpy, of etcd, or of both. `promtool test rules alerts_test.yml` tests them.
# Each runbook_url is a path in etcdpy's repository: prefix it with the URL of your copy.
groups:
- name: etcd
  rules:
  - alert: EtcdMemberDown
    expr: up{job=~".*etcd.*"} == 0
    for: 3m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdmemberdown
      description: >-
        {{ $labels.instance }} does not respond.
        The cluster stops if half of its members or more are down.

  - alert: EtcdQuorumLost
    # Learners do not count. The targets may include former voters, such as those of a site that was lost.
    # So a leader, which steps down without a majority, overrules the count.
    expr: >-
      avg by (job) (up{job=~".*etcd.*"} unless on (job, instance) last_over_time(etcd_server_is_learner[1d]) == 1) <= 0.5
      unless on (job) etcd_server_is_leader == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdquorumlost
      description: >-
        Only {{ $value | humanizePercentage }} of the voters of {{ $labels.job }} are running.
        Writes and linearizable reads fail. Start the other members.

  - alert: EtcdNoLeader
    # A read replica that is cut off stops no writes, and has EtcdReplicaLags.
    expr: etcd_server_has_leader == 0 unless etcdpy_replica_lag_seconds
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdnoleader
      description: >-
        {{ $labels.instance }} has no leader.
        It cannot reach a majority of the members.

  - alert: EtcdLeaderChangesOften
    # `increase` extrapolates, so the three changes of a switchover and its way back count as more than 3.
    expr: max by (job) (increase(etcd_server_leader_changes_seen_total[15m])) >= 4
    for: 5m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdleaderchangesoften
      description: >-
        {{ $labels.job }} changed its leader {{ $value | printf "%.0f" }} times in 15 minutes.
        Usual reasons: slow disks, busy processors, or a network that loses packets.

  - alert: EtcdProposalsFail
    expr: increase(etcd_server_proposals_failed_total[15m]) > 5
    for: 15m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdproposalsfail
      description: >-
        {{ $value | printf "%.0f" }} writes failed in 15 minutes on {{ $labels.instance }}.
        Each election can fail a few. If it continues, the members have no stable leader.

  - alert: EtcdRequestsFail
    # Only the codes of a server's failure count. A healthy member also uses them to end streams, and to refuse
    # some logins, locks and elections, so only the unary calls for keys and leases count.
    expr: >-
      sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{
      grpc_type="unary", grpc_service=~"etcdserverpb.(KV|Lease)",
      grpc_code=~"Unknown|Internal|Unavailable|DataLoss|ResourceExhausted|DeadlineExceeded"}[5m]))
      / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 0.01
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdrequestsfail
      description: >-
        {{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}.
        Usual reasons: no leader, no space, or overload.

  - alert: EtcdRequestsSlow
    # grpc_server_handling_seconds would need --metrics=extensive. Logins and compactions are slow by design.
    # The limit is the end of a bucket. Inside one, the quantile is only interpolated.
    expr: >-
      histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{
      type=~"Range|ReadonlyTxn|Put|DeleteRange|Txn|LeaseGrant|LeaseRevoke"}[5m]))) > 0.512
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdrequestsslow
      description: >-
        {{ $labels.type }} requests take {{ $value | humanizeDuration }} on {{ $labels.instance }} (99th percentile).
        Usual reasons: a slow disk or network, or large ranges.

  - alert: EtcdSlowFsync
    expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdslowfsync
      description: >-
        Fsync of the log takes {{ $value | humanizeDuration }} on {{ $labels.instance }} (99th percentile).
        Every write waits for it. The disk is too slow, or others use it.

  - alert: EtcdSlowCommit
    expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0.5
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdslowcommit
      description: >-
        A commit of the database takes {{ $value | humanizeDuration }} on {{ $labels.instance }} (99th percentile).
        The disk is too slow, or others use it.

  - alert: EtcdEventLoopDelayed
    expr: histogram_quantile(0.99, rate(etcdpy_event_loop_delay_seconds_bucket[5m])) > 0.1
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdeventloopdelayed
      description: >-
        The event loop of {{ $labels.instance }} is {{ $value | humanizeDuration }} late (99th percentile).
        Heartbeats, renewals and all requests wait as long. The log line "event loop was blocked" names the work.

  - alert: EtcdBacklogPersists
    expr: min_over_time(etcdpy_scheduler_backlog[5m]) > 1000 and deriv(etcdpy_scheduler_backlog[5m]) >= 0
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbacklogpersists
      description: >-
        At least {{ $value | humanize }} items of the kind {{ $labels.kind }} wait on {{ $labels.instance }},
        and their number does not fall. The member gets more of this work than it can do.

  - alert: EtcdSlowPeer
    expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdslowpeer
      description: >-
        {{ $labels.instance }} waits {{ $value | humanizeDuration }} for responses of member {{ $labels.To }}.
        Increase --heartbeat-interval and --election-timeout if the network is always as slow.

  - alert: EtcdReplicaLags
    expr: etcdpy_replica_lag_seconds > 30
    for: 2m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdreplicalags
      description: >-
        The read replica {{ $labels.instance }} has not been up to date for {{ $value | humanizeDuration }}.
        A failover to it would lose the writes of that time.

  - alert: EtcdQuotaNearlyFull
    expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.9
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdquotanearlyfull
      description: >-
        The database of {{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota.
        All writes stop when it is full. Compact the history, or increase --quota-backend-bytes.
        Members of etcd also need a defragmentation.

  - alert: EtcdVolumeFillsUp
    expr: >-
      etcdpy_volume_available_bytes / etcdpy_volume_size_bytes < 0.2
      or etcdpy_volume_available_bytes / etcdpy_volume_size_bytes < 0.5
      and predict_linear(etcdpy_volume_available_bytes[1h], 4 * 3600) < 0
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdvolumefillsup
      description: >-
        Only {{ $value | humanizePercentage }} of the {{ $labels.volume }} volume of {{ $labels.instance }} is free.
        When it is full, the member ends or stops all writes. Free some space, or enlarge the volume.

  - alert: EtcdAlarm
    expr: max by (job, alarm_type, server_id) (etcd_debugging_server_alarms{alarm_type!=""}) > 0
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdalarm
      description: >-
        Member {{ $labels.server_id }} of {{ $labels.job }} has raised the alarm {{ $labels.alarm_type }}.
        The cluster refuses writes. Remove the cause, then run `etcdctl alarm disarm`.

  - alert: EtcdDatabaseDamaged
    expr: etcdpy_db_damaged > 0
    for: 5m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcddatabasedamaged
      description: >-
        The database of {{ $labels.instance }} is damaged, and has not been repaired.
        `etcdpyctl doctor` says why.

  - alert: EtcdMembersDiffer
    expr: etcdpy_db_disagreements > 0
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdmembersdiffer
      description: >-
        The data of {{ $labels.instance }} differs from that of {{ $value }} of its peers.
        If keys differ, both sides refuse clients until a majority decides. `etcdpyctl doctor` names them.

  - alert: EtcdSplitBrain
    expr: etcdpy_split_brain > 0
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdsplitbrain
      description: >-
        The cluster of {{ $labels.instance }} and cluster {{ $labels.cluster_id }} both have a leader after a recovery.

  - alert: EtcdMemberOutvoted
    # A member that has found damage of its own is being repaired, or else causes EtcdDatabaseDamaged.
    expr: etcdpy_db_outvoted > 0 unless etcdpy_db_damaged > 0
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdmemberoutvoted
      description: >-
        The majority contradicts {{ $labels.instance }}, so it serves no keys. You have to decide which data is right.

  - alert: EtcdFlushStalled
    expr: etcdpy_db_flush_stalled > 0
    for: 1m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdflushstalled
      description: >-
        A flush of the database of {{ $labels.instance }} hangs, so it refuses writes. Check its disk.

  - alert: EtcdDatabaseRepaired
    expr: etcdpy_db_recent_repairs > 0
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcddatabaserepaired
      description: >-
        {{ $labels.instance }} has replaced a damaged database within the last day. Its disk or memory may be failing.

  - alert: EtcdScrubOverdue
    expr: >-
      time() - (etcdpy_scrub_last_pass_timestamp_seconds > 0 or etcdpy_start_timestamp_seconds or process_start_time_seconds)
      > (etcdpy_scrub_period_seconds > 0) + 2 * 86400
    for: 15m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdscruboverdue
      description: >-
        {{ $labels.instance }} has not finished checking its database for {{ $value | humanizeDuration }}.

  # Only members with --backup-url have these metrics.
  - alert: EtcdBackupLags
    expr: min by (job) (etcdpy_backup_unarchived_age_seconds) > 60
    for: 2m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackuplags
      description: >-
        The changes of the last {{ $value | humanizeDuration }} of {{ $labels.job }} are not in its backup.
        The members log why they cannot write the archive.

  - alert: EtcdBackupDamaged
    expr: etcdpy_backup_damaged > 0
    for: 2m
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackupdamaged
      description: >-
        {{ $labels.instance }} has found a missing or damaged file in the archive, and no base replaces it yet.
        The newest state may not be restorable.

  - alert: EtcdBackupLostFiles
    expr: time() - (etcdpy_backup_last_damage_timestamp_seconds > 0) < 86400
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackuplostfiles
      description: >-
        {{ $labels.instance }} has found files or the whole archive missing or damaged within the last day.
        Check that the right volume is mounted, and what can still be restored.

  - alert: EtcdBackupProtectionLost
    expr: etcdpy_backup_protection_lost > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackupprotectionlost
      description: >-
        {{ $labels.instance }} runs without --{{ $labels.flag }}, although its data or its settings had it.

  - alert: EtcdBackupFails
    expr: >-
      increase(etcdpy_backup_failures_total[2h]) > 5 or increase(etcdpy_backup_gaps_total[2h]) > 0
      or time() - (etcdpy_backup_last_check_timestamp_seconds > 0) > 3 * 3600
    for: 15m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackupfails
      description: >-
        {{ $labels.instance }} has repeatedly failed to use or to check the archive, or has left a gap in it.
        Its log has the reason.

  - alert: EtcdBackupNotPruned
    expr: etcdpy_backup_pruning_failures > 2
    for: 15m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdbackupnotpruned
      description: >-
        {{ $labels.instance }} has failed {{ $value }} times in a row to remove old files, so the archive grows.
        Its log has the reason.

  - alert: EtcdAuditLinesDropped
    expr: increase(etcdpy_audit_dropped_lines_total[1h]) > 0
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdauditlinesdropped
      description: >-
        {{ $labels.instance }} has served requests that are missing from its audit log, because the output was
        blocked or its volume was full.

  - alert: EtcdFewFileDescriptors
    expr: process_open_fds{job=~".*etcd.*"} / process_max_fds > 0.8
    for: 10m
    labels:
      severity: warning
    annotations:
      runbook_url: docs/operate/alerts.md#etcdfewfiledescriptors
      description: >-
        {{ $labels.instance }} has opened {{ $value | humanizePercentage }} of its file descriptors.
        New connections are refused when none is left.

  # Members do not know the certificates of clients. cert-manager's metric adds those, if it is installed.
  - alert: EtcdCertificateExpires
    expr: >-
      min by (job, instance, subject) (etcdpy_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
      or certmanager_certificate_expiration_timestamp_seconds{name=~"etcd.*"} - time() < 7 * 86400
    for: 1h
    labels:
      severity: critical
    annotations:
      runbook_url: docs/operate/alerts.md#etcdcertificateexpires
      description: >-
        The certificate {{ or $labels.subject $labels.name }} has {{ $value | humanizeDuration }} left.
        Renew it, because new connections fail once it has expired.

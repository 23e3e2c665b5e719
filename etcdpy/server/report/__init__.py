"""What a member reports about itself.

metrics             collects the values of the Prometheus metrics
metric_names        their names, types and help texts
status              `Maintenance.Status` and `GET /version`
status_codes        the codes of etcdpy's own errors in a status
raft_status         the debug variable `raft.status`
startup_settings    the settings that are logged at startup
backup_settings     detects a restart without a backup flag that the member had before
"""

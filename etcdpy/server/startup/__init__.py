"""What a member does once, when it starts.

advice              what errors tell the operator of a member whose data cannot be used
bootstrap           creates or opens the data directory, and recovers the state and the Raft node
crash_note          makes the start after a crash check the database
databases           opens the database file, or replaces it with the database from a snapshot
fence               keeps a member fenced across restarts
force_flag          detects a `--force-new-cluster` that was left in the settings
force_new_cluster   the log entries for `--force-new-cluster`
peer_url            detects an `--initial-advertise-peer-urls` that differs from the stored URLs
restored_log        moves the log of a restore into `--wal-dir`
"""

"""A member's background tasks and long-running scans.

tasks               creates the tasks, and runs them after each tick and each applied batch
auto_compaction     decides when to compact the key history
compaction          removes the records of compacted revisions
compaction_holds    decides how long a compaction waits for reads
catch_up            sends a lagging follower entries from the WAL
cluster_version     decides the cluster version, and ends downgrades
corruption_check    compares hashes with the other members
hashing             computes those hashes
lease_expiry        revokes expired leases and checkpoints the others
publishing          announces this member's name and client URLs
raft_snapshots      writes Raft snapshots and shortens the log
usage_scans         measures which key prefixes use the most space
watch_delivery      runs the watch hub
"""

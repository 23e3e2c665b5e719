"""How a member looks after its own space: volumes, alarms, defragmentation and compaction at the quota."""

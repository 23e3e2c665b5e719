"""Keeps a member from exceeding its quota or filling its disks.

`Space` runs four tasks in each heartbeat interval:

- `VolumeMonitor` measures free disk space, logs warnings, and rejects writes that would fill the disk;
- `QuotaCompaction` discards old history before the quota is reached (`--compact-on-quota`);
- `AutoDefragmentation` rewrites the database file when that frees enough space;
- `AlarmClearing` clears this member's NOSPACE alarm when its quota and its volumes have free space again.
"""

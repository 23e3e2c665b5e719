"""Keeps a member from running out of space: in its quota, and on its disks.

`Space` runs four tasks in each heartbeat interval:

- `VolumeMonitor` measures free disk space, warns, and refuses writes that would fill it;
- `QuotaCompaction` discards old history before the quota is reached (`--compact-on-quota`);
- `AutoDefragmentation` rewrites the database file when that frees enough;
- `AlarmClearing` ends the NOSPACE alarm of this member when its quota and its volumes have room again.
"""

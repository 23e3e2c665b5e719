"""Keeps a member from exceeding its quota or filling its disks.

space                   creates the tasks, and runs them at each housekeeping
volumes                 measures free disk space, warns, and rejects writes that would fill the disk
thresholds              when free space counts as low
delete_size             estimates the disk space that a delete needs
history_limit           keeps enough space free for a defragmentation
waiting_flush           retries a flush that failed on a full volume
quota_compaction        discards old history before the quota is reached (`--compact-on-quota`)
defragmentation         rewrites the database file
auto_defragmentation    decides when a defragmentation is worthwhile
own_alarm               raises this member's NOSPACE alarm and records its cause
allowance               limits the growth of users and roles during the alarm
alarm_clearing          clears that alarm when there is free space again
actions                 logs and counts what these tasks do
"""

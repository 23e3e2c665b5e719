"""The `etcdpyctl` command, which is compatible with `etcdctl`. `etcdpy.tools` has the logic of its additions.

main                    the entry point, which reports errors and returns the exit code
commands                the command tree, with `flags` and `help_texts`; read it first
client                  the connection, set up from flags and `ETCDCTL_*`; `connection_log` logs errors
silent_endpoints        skips the endpoints that would each cost a dial timeout
contexts                replaces those variables with the file of `--context`
responses               the output of each response, with `json_format` and `fields_format`
printer                 prints an output in the format chosen by `--write-out`
streams                 lease renewals that expose raw server responses
printed_commands        builds each command that an output suggests
kv, txn, watch, lease   `get`, `put`, `del` and `compaction`; the commands of the same names
cluster, endpoint       `member`, `move-leader` and `downgrade`; `endpoint` and `defrag`
auth, lock, mirror      `auth`, `user` and `role`; `lock` and `elect`; `make-mirror`
mirror_writer           merges the writes of `make-mirror`
alarm, check, snapshot  the commands of the same names
usage, top, doctor      etcdpy's reports; `usage_text` and `doctor_text` format two of them
backup, rollback/       etcdpy's `backup now` and `rollback`
lost_writes             etcdpy's `lost-writes`
switchover              etcdpy's `switchover`
files/, listing         etcdpy's `dump` and `apply`; `ls`
access/                 etcdpy's `auth dump` and `auth apply`
changes/                previews and reports the changes of `rollback`, `apply`, `cp` and `mv`
history/, edit/         etcdpy's `history` and `edit`
find, transfer/         etcdpy's `find`; `cp` and `mv`
scan                    prints what `dump` and `find` read at one revision
from_snapshot           stands in for the cluster with `--from-snapshot`
kube/                   etcdpy's `kube deleted` and `kube undelete`
offline_commands        the commands of etcdctl 3.5 that work on files; they run `etcdpyutl`
"""

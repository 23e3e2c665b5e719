"""The `etcdpyctl` command, which is compatible with `etcdctl`.

main                    the entry point, which reports errors and returns the exit code
commands                the command tree, with `flags` and `help_texts`; read it first
client                  the connection from flags and `ETCDCTL_*`; `connection_log` explains failures
responses               the output of each response, with `json_format` and `fields_format`
printer                 writes an output in the format of `--write-out`
streams                 resuming watches and lease renewals with the server's raw responses
kv, txn, watch, lease   `get`, `put`, `del` and `compaction`; the commands of the same names
cluster, endpoint       `member`, `move-leader` and `downgrade`; `endpoint` and `defrag`
auth, lock, mirror      `auth`, `user` and `role`; `lock` and `elect`; `make-mirror`
alarm, check, snapshot  the commands of the same names
usage, doctor           etcdpy's reports; `usage_text` and `doctor_text` format them
backup, rollback/       etcdpy's `backup now` and `rollback`
deprecated              commands that have moved to `etcdpyutl`
"""

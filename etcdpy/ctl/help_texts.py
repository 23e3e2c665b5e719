"""Multi-line descriptions and examples for the help pages of `etcdpyctl`."""

from __future__ import annotations

from typing import Final

NAME: Final = "etcdpyctl"

PUT: Final = """Stores a value under a key.

The value comes from standard input if there is only a key:

$ cat file | put <key>

A value or key that begins with '-' has to stand behind '--', because it would be taken for a flag:

$ put <key> -- <value>
$ put -- <key> <value>"""

TXN: Final = f"""Reads a transaction from standard input and runs it as one atomic step.

The input has three blocks, each ended by an empty line:
1) comparisons,
2) requests that run if all comparisons hold,
3) requests that run otherwise.

For example, to create a key or replace its value:

$ {NAME} txn <<EOF
version("key") > "0"

put key "new value"

put key "first value"

EOF

A comparison is TARGET("KEY") OPERATOR "VALUE". Targets are version, create, mod, value and lease, operators
are =, !=, > and <. Requests are get, put and del with the flags of the commands of these names."""

MEMBER_LIST: Final = """Prints the members of the cluster.

In the simple format, each line has ID, status, name, peer URLs, client URLs and whether it is a learner."""

ENDPOINT_STATUS: Final = """Prints what each endpoint reports about itself.

In the simple format, each line has endpoint, ID, version, storage version, size of the database, size in use,
percentage not in use, quota, whether it is the leader, whether it is a learner, Raft term, Raft index,
applied Raft index, errors, target version of a downgrade and whether a downgrade is enabled."""

SNAPSHOT_EXAMPLES: Final = f"""  # Save a snapshot of the member at 127.0.0.1:2379
  {NAME} snapshot save backup.db

  # Save a snapshot of another member, over TLS and as a user
  {NAME} --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root snapshot save backup.db"""

USAGE: Final = """Shows what fills the database of one member, and the commands that free space.

LIVE is the size of the current keys and values. HISTORY is that of older values and deletions, which a
compaction removes. VERSIONS counts the stored values and deletions, WRITES the puts since a key was created.

The member reads its database in short steps, and needs the role root if authentication is enabled. From etcd,
all values with the prefix are fetched page by page, and the history is unknown. The scan has no time limit
unless --command-timeout is given; with etcd, that limit applies to each page."""

USAGE_EXAMPLES: Final = f"""  # The largest prefixes and keys
  {NAME} usage

  # The pods of Kubernetes by namespace
  {NAME} usage /registry/pods/ --depth=1

  # Keys like user:17:name, as JSON
  {NAME} usage --separator=: -w json"""

DOCTOR: Final = """Shows what is wrong with a cluster of etcdpy or etcd, and what to do about it.

If there is no connection, it names the cause: the name, the port, TLS, a certificate or the login. Otherwise
it examines all members: quorum, lag, learners, versions, alarms, space, history, disks, round trips,
elections, clocks, certificates, open ports and backup. It changes nothing, and lists what it could not check.

The exit code is 0 for a healthy cluster, 1 for warnings, and 2 if the cluster fails or cannot be reached."""

DOCTOR_EXAMPLES: Final = f"""  # Examine the cluster of the member at 127.0.0.1:2379
  {NAME} doctor

  # Also compare the data of the members, and print JSON
  {NAME} --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root doctor --hash -w json"""

ROLLBACK: Final = """Puts a key, or all keys with a prefix, back as they were at an earlier revision.

It shows what it would create, change and delete, and asks. The changes are new writes, so watchers see them
and all other keys stay as they are. The old values come from the cluster's history, or with --from-backup
from its archive.

Keys that have a lease, then or now, are skipped. A key that changes meanwhile is left alone. A large change
needs several transactions; if it is interrupted, continue with the command that it has printed."""

ROLLBACK_EXAMPLES: Final = f"""  # Undo the deletion that has made revision 1043
  {NAME} rollback /app/ --prefix --to-rev=1042

  # Show what has changed since a time that the cluster has compacted
  {NAME} rollback /app/ --prefix --from-backup=file:///backup --to-time=2026-12-24T18:00:00Z --dry-run"""

CHECK_DATASCALE: Final = """Writes keys and prints how much memory the server needs for them.

The memory is that of the first endpoint."""

COMPLETION: Final = f"""Prints a script that completes commands and flags of {NAME} in a shell.

Bash:
  $ source <({NAME} completion bash)

Zsh (after "autoload -U compinit; compinit"):
  $ source <({NAME} completion zsh)

Fish:
  $ {NAME} completion fish | source

For every new session, write the script to the place where the shell looks for completions."""

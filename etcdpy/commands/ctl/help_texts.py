"""Multi-line descriptions and examples for the help pages of `etcdpyctl`."""

from typing import Final

NAME: Final = "etcdpyctl"

PUT: Final = """Stores a value under a key.

If only a key is given, the value is read from standard input:

$ cat file | put <key>

A key or value that begins with '-' must follow '--', or it is parsed as a flag:

$ put <key> -- <value>
$ put -- <key> <value>"""

TXN: Final = f"""Reads a transaction from standard input and runs it atomically.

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

A comparison is TARGET("KEY") OPERATOR "VALUE". Targets are version, create, mod, value and lease. Operators
are =, !=, > and <. Requests are get, put and del, and accept the same flags as those commands."""

MEMBER_LIST: Final = """Prints the members of the cluster.

In the simple format, each line has ID, status, name, peer URLs, client URLs and whether it is a learner."""

ENDPOINT_STATUS: Final = """Prints the status of each endpoint.

In the simple format, each line has endpoint, ID, version, storage version, size of the database, size in use,
percentage not in use, quota, whether it is the leader, whether it is a learner, Raft term, Raft index,
applied Raft index, errors, target version of a downgrade and whether a downgrade is enabled."""

SNAPSHOT_EXAMPLES: Final = f"""  # Save a snapshot of the member at 127.0.0.1:2379
  {NAME} snapshot save backup.db

  # Save a snapshot of another member, over TLS and as a user
  {NAME} --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root snapshot save backup.db"""

USAGE: Final = """Shows what uses space in one member's database, and suggests commands that free space.

LIVE is the size of the current keys and values. HISTORY is the size of older values and deletions, which
compaction removes. VERSIONS counts stored values and deletions. WRITES counts puts since a key was created.

An etcdpy member scans its database in short steps. A user without the root role can scan a prefix that it
may read, and gets no figures of the whole database.

With etcd, the command fetches all values with the prefix page by page and cannot report history. The scan has
no timeout unless --command-timeout is given; with etcd, the timeout applies to each page."""

USAGE_EXAMPLES: Final = f"""  # The largest prefixes and keys
  {NAME} usage

  # Kubernetes pods by namespace
  {NAME} usage /registry/pods/ --depth=1

  # Keys like user:17:name, as JSON
  {NAME} usage --separator=: -w json"""

TOP: Final = """Shows who uses the cluster now, summed over its members, with the heaviest first.

On a terminal, the report refreshes until Ctrl-C. The members count only while the command runs. With
authentication, it requires the root role. Members that run etcd are listed as not counted.

SHARE estimates the part of all load: a request weighs as much as four events or 4 KiB. FAILED counts the
requests that ended with an error. IN and OUT are the sizes of protobuf messages, also for the JSON gateway.
A transaction counts under the key of its first operation. Without a token, the user is the name in the
client's certificate. Under /registry/, an API group and its resource are one level.
A member keeps the 1,024 heaviest rows of each table. If there are more, light rows can be undercounted."""

TOP_EXAMPLES: Final = f"""  # Watch the load
  {NAME} top

  # Kubernetes' requests by resource and namespace, over five seconds
  {NAME} top --duration=5s --depth=3

  # Keys like user:17:name, as JSON
  {NAME} top --separator=: --depth=1 -w json"""

DOCTOR: Final = """Diagnoses problems in an etcdpy or etcd cluster and suggests remedies.

If it cannot connect, it reports the cause: the host name, the port, TLS, a certificate or authentication.
Otherwise it examines all members: quorum, writes, lag, learners, versions, alarms, space, history, disks,
round-trip times, elections, clocks, certificates, open ports and backup. It changes no data, and lists any
checks that it could not run.

The exit code is 0 for a healthy cluster, 1 for warnings, and 2 if the cluster fails or cannot be reached."""

DOCTOR_EXAMPLES: Final = f"""  # Examine the cluster of the member at 127.0.0.1:2379
  {NAME} doctor

  # Also compare the data of the members, and print JSON
  {NAME} --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root doctor --hash -w json"""

SWITCHOVER: Final = """Makes exactly the named members the voters, to move a cluster to other hosts.

It prints its plan and asks. It promotes the named members, moves the leadership, and turns the other voters
into read replicas. A voter without --learner-serves-clients and --join is removed for good instead.
Run the same command again after an interruption, or name the old voters to go back."""

HISTORY: Final = """Lists the changes of a key, or of all keys with a prefix, newest first.

The cluster has the changes since its last compaction. With --from-backup, the command replays the backup
archive on this machine. That adds the time, the user and the member of each change, and reaches further back.

A deletion of over ten keys is one row. The output ends with the command that undoes the newest change.
The exit code is 1 if the searched revisions have a gap that neither the archive nor the cluster can fill,
or if a proxy or etcd before 3.5.13 cannot confirm that the list is complete."""

HISTORY_EXAMPLES: Final = f"""  # Show the last changes of a key, with their values
  {NAME} history /app/color --values

  # Show who has changed keys under /app/ in the last two hours
  {NAME} history /app/ --prefix --from-backup=file:///backup --since=2h"""

ROLLBACK: Final = """Undoes changes of a key, or of all keys with a prefix.

--revert undoes only what those revisions have changed. If a key has got another value since, nothing is
written without --skip-modified. --to-rev undoes all changes after a revision.

The command lists the keys that it would create, change and delete, and asks for confirmation. The changes are
new writes, so watchers see them and other keys are unaffected. The old values come from the cluster's history
or, with --from-backup, from its backup archive. --from-snapshot restores the keys that a snapshot has, by
default at its newest revision.

Nothing is written if the old or current version of a key that differs has a lease, or if the only copy of a
moved value would be removed. A key that changes during the rollback is skipped, and the exit code is then 1.
A large rollback needs several transactions; if it is interrupted, resume it with the command that it printed.

For deleted Kubernetes objects, use kube undelete."""

ROLLBACK_EXAMPLES: Final = f"""  # Undo a deletion made at revision 1043
  {NAME} rollback /app/ --prefix --revert=1043

  # Preview a rollback to a point in time that the cluster has already compacted
  {NAME} rollback /app/ --prefix --from-backup=file:///backup --to-time=2026-12-24T18:00:00Z --dry-run"""

LOST_WRITES: Final = """Lists the writes that an old member has, and that the recovered cluster lacks.

Name the data directory of a stopped member, or of one that has set its data aside and joined the new cluster.
The directory is not changed. The command needs the role root, and space in TMPDIR for a copy of the database.

--replay asks, and then writes the keys, except those with a lease. If it would have to skip anything else, it
writes nothing, and names the flag that accepts this. Run it again to finish after an interruption."""

KUBE_DELETED: Final = """Lists deleted Kubernetes objects, newest first.

An object has one row with all that went with it. The revision is the one at which its deletion began. The
state is deleted, terminating, restored, or replaced by another object with that name.

The API server compacts the cluster's history every five minutes. --from-backup reaches further back, and
--from-snapshot reads the history that a snapshot has kept."""

KUBE_DELETED_EXAMPLES: Final = f"""  # List what was deleted in one namespace during the last two hours
  {NAME} kube deleted -n shop --from-backup=file:///backup --since=2h"""

KUBE_UNDELETE: Final = """Brings back a deleted Kubernetes object, with its contents and dependents.

One helm or kubectl command can delete many objects. --revisions brings back all rows of kube deleted in a
span, each with all that went with it. Of a name that was deleted twice, the older object returns.

The objects return with their uids, as they were before the deletion began. The command only creates keys, and
these writes bypass admission. Run it again to finish after an interruption, or to check that they exist.
For a terminating PVC, an overwritten object or an uninstalled Helm release, it prints the command that helps.

The controller manager must be stopped on each node, except for objects without owners and dependents that
are no namespaces, PVCs or volumes. The command checks that its Lease is no longer renewed, which takes 24
seconds with Kubernetes' defaults.

Events and the pods of controllers do not return. The preview names what else is left out. That needs
--allow-missing-objects, except for Jobs, pods, and taken names other than those of claims and Secrets."""

KUBE_UNDELETE_EXAMPLES: Final = f"""  # Bring back a namespace that was deleted a moment ago
  {NAME} kube undelete namespace/shop

  # Preview the return of all that helm uninstall has deleted
  {NAME} kube undelete --revisions=1757-1790 --dry-run

  # Preview the return of a Deployment from a snapshot
  {NAME} kube undelete deployment/web -n shop --from-snapshot=snapshot.db --dry-run"""

LS: Final = """Lists the keys with a prefix, each up to the next / after the prefix.

A line that ends with / is a folder, and stands for all keys that begin with it."""

LS_EXAMPLES: Final = f"""  # List the keys and folders in /app/
  {NAME} ls /app/"""

DUMP: Final = """Prints the keys with a prefix as YAML, or as JSON with -w json, for the command apply.

All keys are read at one revision. Keys with leases are left out. The output contains the values, including
any secrets. It is not a backup, because it has no users, leases or revisions.

Prefer --output to a redirection. It replaces the file only when the dump is complete, keeps it private, and
avoids PowerShell before 7.4, which garbles characters outside ASCII."""

DUMP_EXAMPLES: Final = f"""  # Save the keys under /app/
  {NAME} dump /app/ -o app.yaml"""

APPLY: Final = """Writes the keys of a file that differ from the cluster's. The file - is standard input.

The file has the YAML or JSON format of the command dump, and at most 256 MiB. The command lists the changes
and asks for confirmation. It ends with the command that undoes them.

The suffix says whether a file is YAML, JSON or TOML; a tree without one needs --syntax. The suffix .env
implies --format=env, and .toml implies --format=tree.

--format reads other files, and puts their names after --dest-prefix:
  tree     nested YAML, JSON or TOML, whose names are joined with /; list items are named 0, 1 and so on
  traefik  Traefik's dynamic configuration, as a tree; an empty map such as "tls: {}" becomes true, and
           the items after 9 are named 910, 911 and so on, because Traefik sorts them as text
  env      a .env file; a $ that other programs would expand needs single quotes
  dir      a folder with one key for each file; hidden names are skipped, and links must stay inside it
  etcdctl  the output of "etcdctl get -w json"; keys that had a lease need --skip-leased
  consul   the output of "consul kv export"; flags and namespaces need --discard-consul-metadata
The last two have whole keys, so they need --dest-prefix only for --prune. With --dest-prefix=/old, their
key /app/host becomes /old/app/host. A skipped key is not pruned either.

Nothing is written if the file names a key that has a lease, if a permission or space is missing, or if a
removed list item or a key that is null would stay without --prune. --prune keeps keys with leases, and
refuses Kubernetes' keys and a prefix that looks mistyped.

A key that another client changes meanwhile is skipped, and the exit code is then 1. A large change needs
several transactions; if it is interrupted, run the command again. A tree then needs --allow-half-applied,
unless it only creates keys. The exit code is 3 for an invalid file, 5 after a signal, 128 for an invalid
flag or if it cannot ask for confirmation, and 1 for other errors."""

APPLY_EXAMPLES: Final = f"""  # Make the file's prefix match the file
  {NAME} apply app.yaml --prune --diff

  # Import a .env file
  {NAME} apply .env --dest-prefix=/app/

  # Copy a prefix
  {NAME} dump /staging/ | {NAME} apply - --dest-prefix=/production/ --yes"""

AUTH_DUMP: Final = """Prints all users, roles and permissions as YAML, or as JSON with -w json.

The output has no password and no hash. With authentication, the command needs the role root."""

AUTH_APPLY: Final = """Makes the users and roles of a file match it. The file - is standard input.

  roles:
    payments:
      - {allow: readwrite, prefix: /payments/}
  users:
    alice: {roles: [payments], password_env: ALICE_PASSWORD}

A permission allows read, write or readwrite. It has a prefix, a key, or from with an optional to.
Such a range includes its start, but not its end. A binary key is written as {base64: /w==}.
A user's password is in password_file, relative to the file, or in the variable password_env. It is an error
if that is missing or empty. A password that differs is changed; the command finds that out with a login.
Without these fields, an existing user keeps its password, and a new one needs no_password: true and a
certificate.

The command lists the changes and asks for confirmation. Nothing is changed if the file is invalid, or would
lock out root or the caller. If the command is interrupted, run it again."""

AUTH_APPLY_EXAMPLES: Final = f"""  # Make all accounts match the file
  {NAME} auth apply access.yaml --prune"""

EDIT: Final = """Opens the value of a key in $VISUAL or $EDITOR, and writes it when the editor exits.

The key keeps its lease, and a value without a final line feed gets none. If another client has changed the
key meanwhile, nothing is written, and the error names the file with your text.

With -w json, the status is done or unchanged, which exit with 0, or else conflict, failed or unknown. Unknown
means that the write may have been applied."""

EDIT_EXAMPLES: Final = f"""  # Use an editor that has its own window
  VISUAL="code --wait" {NAME} edit /app/config.json"""

FIND: Final = r"""Prints the keys that match a regular expression, or whose values do with --values.

The syntax is Python's, which is close to that of grep -E. The pattern can match anywhere, and ^ and $ match
at each line. A pattern with a byte from \x80 to \xff is compared with bytes instead of UTF-8 characters.

All keys are read at one revision, and the matches are printed at the end. After a compaction, the search
begins again. With -w json, the output has the fields revision and keys, the latter in base64.

The exit code is 0 if a key was found, 1 if none was found, and 2 after an error."""

FIND_EXAMPLES: Final = f"""  # List the keys under /app/ that end with /port
  {NAME} find '/port$' /app/

  # List all keys whose values contain an address
  {NAME} find --values -F 10.0.0.7"""

_TRANSFER: Final = """The command lists the changes and asks for confirmation.
It writes nothing if the prefixes overlap, a permission is missing, or a key belongs to Kubernetes.
If a destination key has another value or lease, it needs --overwrite or --skip-existing.

A key with a lease may be a lock, so it needs --skip-leased or --include-locks. With the latter, a value keeps
its lease, and expires with it. Stop the holder of a lock first, or a second client can get it.

A large prefix needs several transactions; if the command is interrupted, run it again. With --overwrite,
use the command that it has printed, whose --unchanged-since keeps what others have written meanwhile.

It ends with the command that undoes this run, which works until the cluster compacts its history, and keeps
later writes.

With -w json, the output has source, destination, and the lists of keys and the outcome as rollback does.
The list with_lease has the keys with a lease, and locks has those that were skipped."""

COPY: Final = f"""Copies a key, or all keys with a prefix, as they are at one revision.

A destination key that another client changes meanwhile is skipped, and the exit code is then 1.
The undo keeps a copy whose source is gone, and a key that did not get its value from the source.

{_TRANSFER}"""

COPY_EXAMPLES: Final = f"""  # Copy /staging/color to /production/color, and so on
  {NAME} cp /staging/ /production/ --prefix"""

MOVE: Final = f"""Renames a key, or all keys with a prefix.

Each key is written and deleted in one transaction. If another client changes its source or its destination
meanwhile, both are left alone. The exit code is then 1, as it is if new keys have appeared in the source.
A missing source is an error, unless the history shows its move to this destination.
The undo also moves back a key that was written again, if it has the same value and lease.

{_TRANSFER}"""

MOVE_EXAMPLES: Final = f"""  # Rename a key
  {NAME} mv /app/colour /app/color

  # Preview the move of a prefix
  {NAME} mv /app/ /archive/app/ --prefix --dry-run"""

CHECK_DATASCALE: Final = """Writes keys and prints how much memory the server needs for them.

Memory use is measured at the first endpoint."""

COMPLETION: Final = f"""Prints a script that completes commands and flags of {NAME} in a shell.

Bash:
  $ source <({NAME} completion bash)

Zsh (after "autoload -U compinit; compinit"):
  $ source <({NAME} completion zsh)

Fish:
  $ {NAME} completion fish | source

To enable completion in every session, save the script in your shell's completion directory."""

"""The flags of all `etcdpyctl` commands. Defaults and descriptions match etcdctl's.

This module avoids heavy imports, so that the command line can be parsed before the client library is loaded.
"""

from typing import Final

from etcdpy.commands.commandline.parser import Flag
from etcdpy.operations.invocation.options import Seconds
from etcdpy.state.usage import DEPTH_DEFAULT, PREFIXES_DEFAULT

# Environment variable that stops the gRPC library from logging failed handshakes. It must be set before
# `grpc` is imported.
LIBRARY_LOG: Final = ("GRPC_VERBOSITY", "NONE")

# Environment variables that `watch` reads.
WATCH_VARIABLES: Final = ("ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END")
# The variables that have no flag. etcdctl ignores the first.
OTHER_VARIABLES: Final = ("ETCDCTL_API", *WATCH_VARIABLES)
# The global flags that choose the output. All others are connection settings.
OUTPUT_NAMES: Final = ("debug", "write-out", "hex")

CONTEXT: Final = Flag("context", "", "take all connection settings from ~/.config/etcdpy/NAME.env")
GLOBAL: Final = (
    CONTEXT,
    Flag("endpoints", ("127.0.0.1:2379",), "gRPC endpoints"),
    Flag("debug", False, "enable client-side debug logging"),
    Flag("write-out", "simple", "set the output format (fields, json, protobuf, simple, table)", short="w"),
    Flag("hex", False, "print byte strings as hex encoded strings"),
    Flag("dial-timeout", Seconds(2), "dial timeout for client connections"),
    Flag("command-timeout", Seconds(5), "timeout for short running command (excluding dial timeout)"),
    Flag("keepalive-time", Seconds(2), "keepalive time for client connections"),
    Flag("keepalive-timeout", Seconds(6), "keepalive timeout for client connections"),
    Flag(
        "max-request-bytes",
        0,
        "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)",
    ),
    Flag(
        "max-recv-bytes",
        0,
        'client-side response receive limit in bytes (if 0, it defaults to "math.MaxInt32")',
    ),
    Flag("insecure-transport", True, "disable transport security for client connections"),
    Flag("insecure-discovery", True, "accept insecure SRV records describing cluster endpoints"),
    Flag(
        "insecure-skip-tls-verify",
        False,
        "skip server certificate verification "
        "(CAUTION: this option should be enabled only for testing purposes)",
    ),
    Flag("cert", "", "identify secure client using this TLS certificate file"),
    Flag("key", "", "identify secure client using this TLS key file"),
    Flag("cacert", "", "verify certificates of TLS-enabled secure servers using this CA bundle"),
    Flag(
        "auth-jwt-token",
        "",
        "JWT token used for authentication (if this option is used, --user and --password should not be set)",
    ),
    Flag("user", "", "username[:password] for authentication (prompt if password is not supplied)"),
    Flag(
        "password",
        "",
        "password for authentication (if this option is used, --user option shouldn't include password)",
    ),
    Flag("discovery-srv", "", "domain name to query for SRV records describing cluster endpoints", short="d"),
    Flag("discovery-srv-name", "", "service name to query when using DNS discovery"),
    Flag("proxy-from-env", False, "connect through the proxy in HTTPS_PROXY, except to hosts in NO_PROXY"),
)
GET: Final = (
    Flag("consistency", "l", "Linearizable(l) or Serializable(s)"),
    Flag("order", "", "Order of results; ASCEND or DESCEND (ASCEND by default)"),
    Flag("sort-by", "", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION"),
    Flag("limit", 0, "Maximum number of results"),
    Flag("prefix", False, "Get keys with matching prefix"),
    Flag("from-key", False, "Get keys that are greater than or equal to the given key using byte compare"),
    Flag("rev", 0, "Specify the kv revision"),
    Flag("keys-only", False, "Get only the keys"),
    Flag("count-only", False, "Get only the count"),
    Flag("print-value-only", False, 'Only write values when using the "simple" output format'),
    Flag("min-create-rev", 0, "Minimum create revision"),
    Flag("max-create-rev", 0, "Maximum create revision"),
    Flag("min-mod-rev", 0, "Minimum modification revision"),
    Flag("max-mod-rev", 0, "Maximum modification revision"),
    Flag("stream", False, "Use the RangeStream RPC"),
)
PUT: Final = (
    Flag("lease", "0", "lease ID (in hexadecimal) to attach to the key"),
    Flag("prev-kv", False, "return the previous key-value pair before modification"),
    Flag("ignore-value", False, "updates the key using its current value"),
    Flag("ignore-lease", False, "updates the key using its current lease"),
)
# The puts of `txn` lack this flag, because a transaction cannot grant a lease.
PUT_TTL: Final = Flag("ttl", "", "attach the key to a new lease that expires after this time (30s, 5m)")
DELETE: Final = (
    Flag("prefix", False, "delete keys with matching prefix"),
    Flag("prev-kv", False, "return deleted key-value pairs"),
    Flag(
        "from-key",
        False,
        "delete keys that are greater than or equal to the given key using byte compare",
    ),
    Flag("range", False, "delete range of keys"),
)
TIME_TO_LIVE: Final = (Flag("keys", False, "Get keys attached to this lease"),)
KEEP_ALIVE: Final = (
    Flag(
        "once",
        False,
        "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
    ),
)
MEMBER_ADD: Final = (
    Flag("peer-urls", "", "comma separated peer URLs for the new member."),
    Flag("learner", False, "indicates if the new member is raft learner"),
)
MEMBER_UPDATE: Final = (Flag("peer-urls", "", "comma separated peer URLs for the updated member."),)
MEMBER_LIST: Final = (Flag("consistency", "l", "Linearizable(l) or Serializable(s)"),)
SNAPSHOT_SAVE: Final = (
    Flag("consistency", "l", "Confirm with a quorum that the member has all writes (l), or do not (s)"),
)
CLUSTER: Final = (Flag("cluster", False, "use all endpoints from the cluster member list"),)
HASH: Final = (Flag("rev", 0, "maximum revision to hash (default: latest revision)"),)
USER_ADD: Final = (
    Flag("interactive", True, "Read password from stdin instead of interactive terminal"),
    Flag("new-user-password", "", "Supply password from the command line flag"),
    Flag("no-password", False, "Create a user without password (CN based auth only)"),
)
USER_PASSWORD: Final = (
    Flag("interactive", True, "If true, read password from stdin instead of interactive terminal"),
)
USER_GET: Final = (Flag("detail", False, "Show permissions of roles granted to the user"),)
GRANT: Final = (
    Flag("prefix", False, "grant a prefix permission"),
    Flag(
        "from-key",
        False,
        "grant a permission of keys that are greater than or equal to the given key using byte compare",
    ),
)
REVOKE: Final = (
    Flag("prefix", False, "revoke a prefix permission"),
    Flag(
        "from-key",
        False,
        "revoke a permission of keys that are greater than or equal to the given key using byte compare",
    ),
)
TXN: Final = (Flag("interactive", False, "Input transaction in interactive mode", short="i"),)
WATCH: Final = (
    Flag("interactive", False, "Interactive mode", short="i"),
    Flag("prefix", False, "Watch on a prefix if prefix is set"),
    Flag("rev", 0, "Revision to start watching"),
    Flag("prev-kv", False, "get the previous key-value pair before the event happens"),
    Flag("progress-notify", False, "get periodic watch progress notification from server"),
)
LOCK: Final = (Flag("ttl", 10, "timeout for session"),)
ELECT: Final = (Flag("listen", False, "observation mode", short="l"),)
MIRROR: Final = (
    Flag("prefix", "", "Key-value prefix to mirror"),
    Flag("rev", 0, "Specify the kv revision to start to mirror"),
    Flag(
        "max-txn-ops",
        128,
        "Maximum number of operations permitted in a transaction during syncing updates.",
        unsigned=True,
    ),
    Flag(
        "dest-prefix",
        "",
        "destination prefix to mirror a prefix to a different prefix in the destination cluster",
    ),
    Flag("no-dest-prefix", False, "mirror key-values to the root of the destination cluster"),
    Flag(
        "dest-cert",
        "",
        "Identify secure client using this TLS certificate file for the destination cluster",
    ),
    Flag("dest-key", "", "Identify secure client using this TLS key file"),
    Flag("dest-cacert", "", "Verify certificates of TLS enabled secure servers using this CA bundle"),
    Flag("dest-insecure-transport", True, "Disable transport security for client connections"),
    Flag(
        "dest-user",
        "",
        "Destination username[:password] for authentication (prompt if password is not supplied)",
    ),
    Flag(
        "dest-password",
        "",
        "Destination password for authentication "
        "(if this option is used, --user option shouldn't include password)",
    ),
)
AFTER_CHECK: Final = (
    Flag("auto-compact", False, "Compact storage with last revision after test is finished."),
    Flag("auto-defrag", False, "Defragment storage after test is finished."),
)
PERF: Final = (
    *AFTER_CHECK,
    Flag(
        "load",
        "s",
        "The performance check's workload model. "
        "Accepted workloads: s(small), m(medium), l(large), xl(xLarge). Different workload models use "
        "different configurations in terms of number of clients and expected throughput.",
    ),
    Flag("prefix", "/etcdctl-check-perf/", "The prefix for writing the performance check's keys."),
)
SCALE: Final = (
    *AFTER_CHECK,
    Flag(
        "load",
        "s",
        "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
    ),
    Flag("prefix", "/etcdctl-check-datascale/", "The prefix for writing the datascale check's keys."),
)
COMPACTION: Final = (
    Flag("physical", False, "'true' to wait for compaction to physically remove all old revisions"),
)
DOCTOR: Final = (Flag("hash", False, "Also compare the hashes of all members, which reads their databases"),)
ARCHIVE: Final = (
    Flag("from-backup", "", "URL of an archive to read instead of the cluster's history"),
    Flag("identity", (), "File with private age keys, for an encrypted archive"),
    Flag("timeline", "", "Timeline to use if several in the archive match this cluster"),
)
FROM_SNAPSHOT: Final = (
    Flag("from-snapshot", "", "Snapshot to read instead of the cluster; - is standard input"),
    Flag("skip-hash-check", False, "Accept a snapshot without a valid hash, such as a copied database"),
)
HISTORY: Final = (
    Flag("prefix", False, "Show the changes of all keys with this prefix"),
    Flag("limit", 20, "Maximum number of rows; 0 shows all"),
    Flag("values", False, "Also show the value of each put"),
    Flag("diff", False, "Show how each change has altered the value"),
    Flag("since", "", "Earliest time (2026-12-24T18:00:00Z) or age (10m) to show; needs --from-backup"),
    *ARCHIVE,
)
SKIP_SPACE_CHECK: Final = Flag(
    "skip-space-check", False, "Write even if the changes may not fit into the quota"
)
_PREVIEW: Final = (
    Flag("dry-run", False, "Show the changes without making them"),
    Flag("yes", False, "Make the changes without asking for confirmation", short="y"),
)
CONFIRMATION: Final = (SKIP_SPACE_CHECK, *_PREVIEW)
ANY_PREFIX: Final = Flag(
    "allow-any-prefix", False, "Go on even if a prefix looks mistyped, such as /app for /app/"
)
_SKIP_LEASED: Final = Flag("skip-leased", False, "Leave keys with a lease alone, and write the others")
ROLLBACK: Final = (
    Flag("prefix", False, "Roll back all keys with this prefix"),
    Flag("revert", "", "Revisions to undo (17, 17-20 or 17-20,23); later changes are kept"),
    Flag("to-rev", 0, "Revision to roll back to"),
    Flag("to-time", "", "Time (2026-12-24T18:00:00Z) or age (10m) instead of --to-rev; needs --from-backup"),
    *ARCHIVE,
    *FROM_SNAPSHOT,
    Flag("allow-other-cluster", False, "Overwrite and delete keys even if they do not confirm the snapshot"),
    Flag("unchanged-since", 0, "Skip keys that changed after this revision (default: current revision)"),
    Flag("diff", False, "Show how the values differ"),
    Flag("discard-moved", False, "Also remove values that were moved here, and have no other copy"),
    Flag("skip-modified", False, "Leave keys with a later change alone, and write the others"),
    _SKIP_LEASED,
    ANY_PREFIX,
    *CONFIRMATION,
)
LOST_WRITES: Final = (
    Flag("wal-dir", "", "The old member's --wal-dir, if it has one"),
    Flag("values", False, "Also show the value of each put"),
    Flag("replay", False, "Give each key the value of its last lost write"),
    Flag("skip-modified", False, "Leave keys alone that have changed since the failover"),
    Flag("skip-uncertain", False, "Leave keys alone whose deletion a compaction may hide"),
    Flag("create-uncertain", False, "Create those keys, although that may undo a deletion"),
    Flag("skip-accounts", False, "Replay the keys without the lost changes of users, roles and v2 keys"),
    *CONFIRMATION,
)
KUBE_PREFIX: Final = Flag("etcd-prefix", "/registry", "Prefix of Kubernetes' keys, as the API server has it")
KUBE_DELETED: Final = (
    Flag("namespace", "", "Show only this namespace", short="n"),
    Flag("limit", 20, "Maximum number of rows; 0 shows all"),
    Flag("all", False, "Also show routine deletions, such as Events and replaced pods"),
    Flag("since", "", "Earliest time (2026-12-24T18:00:00Z) or age (10m) to show; needs --from-backup"),
    *ARCHIVE,
    *FROM_SNAPSHOT,
    KUBE_PREFIX,
)
KUBE_UNDELETE: Final = (
    Flag("namespace", "", "Namespace of the object, or of the rows of --revisions", short="n"),
    Flag(
        "revisions", "", "Bring back all rows of kube deleted in this span (FIRST-LAST) instead of one object"
    ),
    Flag("deleted-at", 0, "Revision of the deletion, as kube deleted lists it (default: the newest)"),
    *ARCHIVE,
    *FROM_SNAPSHOT,
    Flag("allow-other-cluster", False, "Accept a snapshot that lacks this cluster's uid of kube-system"),
    Flag("allow-unreadable", False, "Also write objects whose encryption key or CRD version seems retired"),
    Flag("allow-missing-objects", False, "Write the other objects even if some do not return"),
    Flag("controller-manager-stopped", False, "Confirm that a controller manager without a Lease is stopped"),
    KUBE_PREFIX,
    *CONFIRMATION,
)
_READ_REVISION: Final = Flag("rev", 0, "Revision to read (default: current revision)")
OUTPUT_FILE: Final = Flag(
    "output", "", "File to write, with mode 0600; the suffix .json chooses JSON", short="o"
)
DUMP: Final = (OUTPUT_FILE, _READ_REVISION, *FROM_SNAPSHOT)
APPLY: Final = (
    Flag("diff", False, "Show how the values differ"),
    Flag("prune", False, "Delete the keys under the prefix that the file lacks"),
    Flag("create-only", False, "Create missing keys, and keep the values of the others"),
    Flag("format", "", "Format of the file (dump, tree, traefik, env, dir, etcdctl, consul)"),
    Flag("syntax", "", "Syntax of a dump or tree (yaml, json, toml; default: the file's suffix)"),
    Flag("document", 0, "Document to read if a tree has several; the first with content is 1"),
    Flag("dest-prefix", "", "Write under this prefix instead of the file's"),
    Flag("skip-leased", False, "Leave out the keys that have a lease in etcdctl's export"),
    Flag("discard-consul-metadata", False, "Import keys without their flags, namespaces and partitions"),
    ANY_PREFIX,
    Flag("atomic", False, "Make all changes in one transaction, or none"),
    Flag("exact", False, "Write nothing unless the prefix would read back with the shape of the tree"),
    Flag("allow-half-applied", False, "Change a tree in several transactions, so that readers see a mix"),
    Flag("max-deletes", 0, "Write nothing if more keys would be deleted (default: no limit)"),
    Flag("unchanged-since", 0, "Write nothing if that would overwrite a change after this revision"),
    Flag("check", False, "Write nothing, and exit with 6 if the keys differ from the file"),
    *CONFIRMATION,
)
AUTH_APPLY: Final = (
    Flag("prune", False, "Delete the users and roles that the file lacks"),
    Flag("check", False, "Change nothing, and exit with 6 if the accounts differ from the file"),
    Flag("skip-passwords", False, "Leave the passwords of existing users unchecked and unchanged"),
    Flag("allow-no-password", False, "Create users without a password if the file names none"),
    ANY_PREFIX,
    *_PREVIEW,
)
SWITCHOVER: Final = (
    Flag("client-wait", Seconds(65), "Keep old voters this long, for clients with AutoSyncInterval"),
    Flag("timeout", Seconds(60), "Give up if a member or a step takes longer than this"),
    Flag("remove-unreachable", False, "Remove old voters that are down or cut off, for good"),
    *_PREVIEW,
)
FIND: Final = (
    Flag("values", False, "Search the values instead of the keys"),
    Flag("ignore-case", False, "Ignore the difference between upper and lower case", short="i"),
    Flag("fixed-strings", False, "Search for the pattern as plain text", short="F"),
    _READ_REVISION,
    *FROM_SNAPSHOT,
)
TRANSFER: Final = (
    Flag("prefix", False, "Treat the source and the destination as prefixes"),
    Flag("overwrite", False, "Replace destination keys that have another value or lease"),
    Flag("skip-existing", False, "Leave such keys and their sources alone, and write the others"),
    Flag("unchanged-since", 0, "With --overwrite, keep destination keys written after this revision"),
    Flag("include-locks", False, "Also write keys with a lease, even if they are locks"),
    _SKIP_LEASED,
    Flag("revert", "", "Undo the run that has printed these revisions (17, 17-20 or 17-20,23)"),
    *CONFIRMATION,
    ANY_PREFIX,
)
TOP: Final = (
    Flag("duration", Seconds(2), "Count for this long, print one report and exit"),
    Flag("depth", 2, "Number of levels in a prefix"),
    Flag("separator", "/", "Separator between the levels of a key"),
    Flag("rows", 10, "Number of rows in each table, heaviest first"),
)
USAGE: Final = (
    Flag("depth", DEPTH_DEFAULT, "Number of levels below the prefix to show"),
    Flag("separator", "/", "Separator between the levels of a key"),
    Flag("prefixes", PREFIXES_DEFAULT, "Number of prefixes to show, largest first"),
    Flag("keys", 5, "Number of keys in the lists of largest and most rewritten keys"),
)

"""The command tree of `etcdpyctl`: names, usage lines, flags and descriptions. The wording matches etcdctl's.

Each command's module is imported only when the command runs, because imports dominate the run time of short
commands.
"""

import gc
import os
from collections.abc import Callable, Sequence
from typing import Any, Final

from etcdpy.commands.commandline.completion import SHELLS
from etcdpy.commands.commandline.parser import Command, Flag, define_command
from etcdpy.commands.ctl import flags, help_texts
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.operations.invocation.options import Options
from etcdpy.operations.invocation.progress import set_output_format
lazy from etcdpy.commands.ctl import (
    alarm,
    auth,
    backup,
    check,
    cluster,
    doctor,
    endpoint,
    find,
    kv,
    lease,
    listing,
    lock,
    lost_writes,
    main,
    mirror,
    snapshot,
    switchover,
    top,
    txn,
    usage,
    watch,
)
lazy from etcdpy.commands.ctl.access import command as access
lazy from etcdpy.commands.ctl.edit import command as edit
lazy from etcdpy.commands.ctl.files import apply, dump
lazy from etcdpy.commands.ctl.history import command as history
lazy from etcdpy.commands.ctl.kube import deleted, undelete
lazy from etcdpy.commands.ctl.rollback import command as rollback
lazy from etcdpy.commands.ctl.transfer import command as transfer

type Run = Callable[[Sequence[str], Options], None]

# Sections of the program's help page.
KEYS: Final = "Key-value commands"
MAINTENANCE: Final = "Cluster maintenance commands"
CONCURRENCY: Final = "Concurrency commands"
AUTHENTICATION: Final = "Authentication commands"
UTILITY: Final = "Utility commands"


def _import_on_run(load: Callable[[], Run]) -> Run:
    """Return a wrapper that imports a command by calling `load`, and runs it."""

    def run(arguments: Sequence[str], options: Options) -> None:
        command = load()
        set_output_format(os.environ.get("ETCDCTL_WRITE_OUT", "").strip() or options.text("write-out"))
        resume_collector()
        command(arguments, options)

    return run


def resume_collector() -> None:
    """Enable the garbage collector if it was off for the imports. It then skips what those have created."""
    if not gc.isenabled():
        gc.freeze()
        gc.enable()


def _command(
    usage: str, short: str, load: Callable[[], Run], flags: tuple[Flag, ...] = (), **attributes: Any
) -> Command:
    """Define a command whose function `load` returns. See `define_command`."""
    return define_command(f"{NAME} {usage}", short, _import_on_run(load), flags, **attributes)


def _group(name: str, title: str, about: str, *commands: Command, flags: tuple[Flag, ...] = ()) -> Command:
    """Define a group of commands."""
    short = f"{about}. Use `{NAME} {name} --help` to see subcommands"
    return Command(name, short, flags=flags, commands=commands, parents=(NAME,), long=about, title=title)


LEASE: Final = _group(
    "lease",
    KEYS,
    "Lease related commands",
    _command("lease grant <ttl>", "Creates leases", lambda: lease.grant),
    _command("lease revoke <leaseID>", "Revokes leases", lambda: lease.revoke),
    _command(
        "lease timetolive <leaseID> [options]",
        "Get lease information",
        lambda: lease.time_to_live,
        flags.TIME_TO_LIVE,
    ),
    _command("lease list", "List all active leases", lambda: lease.leases),
    _command(
        "lease keep-alive [options] <leaseID>",
        "Keeps leases alive (renew)",
        lambda: lease.keep_alive,
        flags.KEEP_ALIVE,
    ),
)

MEMBER: Final = _group(
    "member",
    MAINTENANCE,
    "Membership related commands",
    _command(
        "member add <memberName> [options]",
        "Adds a member into the cluster",
        lambda: cluster.member_add,
        flags.MEMBER_ADD,
    ),
    _command("member remove <memberID>", "Removes a member from the cluster", lambda: cluster.member_remove),
    _command(
        "member update <memberID> [options]",
        "Updates a member in the cluster",
        lambda: cluster.member_update,
        flags.MEMBER_UPDATE,
    ),
    _command(
        "member list",
        "Lists all members in the cluster",
        lambda: cluster.member_list,
        flags.MEMBER_LIST,
        long=help_texts.MEMBER_LIST,
    ),
    _command(
        "member promote <memberID>",
        "Promotes a non-voting member in the cluster",
        lambda: cluster.member_promote,
        long="Promotes a non-voting learner member to a voting one in the cluster.",
    ),
)

ENDPOINT: Final = _group(
    "endpoint",
    MAINTENANCE,
    "Endpoint related commands",
    _command(
        "endpoint health",
        "Checks the healthiness of endpoints specified in `--endpoints` flag",
        lambda: endpoint.health,
    ),
    _command(
        "endpoint status",
        "Prints out the status of endpoints specified in `--endpoints` flag",
        lambda: endpoint.status,
        long=help_texts.ENDPOINT_STATUS,
    ),
    _command(
        "endpoint hashkv",
        "Prints the KV history hash for each endpoint in --endpoints",
        lambda: endpoint.hashkv,
        flags.HASH,
    ),
    flags=flags.CLUSTER,
)

ALARM: Final = _group(
    "alarm",
    MAINTENANCE,
    "Alarm related commands",
    _command("alarm disarm", "Disarms all alarms", lambda: alarm.disarm_alarms),
    _command("alarm list", "Lists all alarms", lambda: alarm.list_alarms),
)

SNAPSHOT: Final = Command(
    "snapshot",
    "Manages etcd node snapshots",
    commands=(
        _command(
            "snapshot save <filename>",
            "Stores an etcd node backend snapshot to a given file",
            lambda: snapshot.save,
            flags.SNAPSHOT_SAVE,
            example=help_texts.SNAPSHOT_EXAMPLES,
        ),
    ),
    parents=(NAME,),
    example=help_texts.SNAPSHOT_EXAMPLES,
    title=MAINTENANCE,
)

AUTH: Final = _group(
    "auth",
    AUTHENTICATION,
    "Enable or disable authentication",
    _command("auth enable", "Enables authentication", lambda: auth.auth_enable),
    _command("auth disable", "Disables authentication", lambda: auth.auth_disable),
    _command("auth status", "Returns authentication status", lambda: auth.auth_status),
    _command(
        "auth dump",
        "Prints all users, roles and permissions as YAML or JSON",
        lambda: access.dump,
        (flags.OUTPUT_FILE,),
        long=help_texts.AUTH_DUMP,
        is_addition=True,
    ),
    _command(
        "auth apply <file>",
        "Makes users, roles and permissions match a file",
        lambda: access.apply,
        flags.AUTH_APPLY,
        long=help_texts.AUTH_APPLY,
        example=help_texts.AUTH_APPLY_EXAMPLES,
        is_addition=True,
    ),
)

USER: Final = _group(
    "user",
    AUTHENTICATION,
    "User related commands",
    _command(
        "user add <user name or user:password> [options]",
        "Adds a new user",
        lambda: auth.user_add,
        flags.USER_ADD,
    ),
    _command("user delete <user name>", "Deletes a user", lambda: auth.user_delete),
    _command(
        "user get <user name> [options]",
        "Gets detailed information of a user",
        lambda: auth.user_get,
        flags.USER_GET,
    ),
    _command("user list", "Lists all users", lambda: auth.user_list),
    _command(
        "user passwd <user name> [options]",
        "Changes password of user",
        lambda: auth.user_passwd,
        flags.USER_PASSWORD,
    ),
    _command(
        "user grant-role <user name> <role name>", "Grants a role to a user", lambda: auth.user_grant_role
    ),
    _command(
        "user revoke-role <user name> <role name>",
        "Revokes a role from a user",
        lambda: auth.user_revoke_role,
    ),
)

ROLE: Final = _group(
    "role",
    AUTHENTICATION,
    "Role related commands",
    _command("role add <role name>", "Adds a new role", lambda: auth.role_add),
    _command("role delete <role name>", "Deletes a role", lambda: auth.role_delete),
    _command("role get <role name>", "Gets detailed information of a role", lambda: auth.role_get),
    _command("role list", "Lists all roles", lambda: auth.role_list),
    _command(
        "role grant-permission [options] <role name> <permission type> <key> [endkey]",
        "Grants a key to a role",
        lambda: auth.role_grant_permission,
        flags.GRANT,
    ),
    _command(
        "role revoke-permission <role name> <key> [endkey]",
        "Revokes a key from a role",
        lambda: auth.role_revoke_permission,
        flags.REVOKE,
    ),
)

CHECK: Final = _group(
    "check",
    UTILITY,
    "commands for checking properties of the etcd cluster",
    _command(
        "check perf [options]", "Check the performance of the etcd cluster", lambda: check.perf, flags.PERF
    ),
    _command(
        "check datascale [options]",
        "Check the memory usage of holding data for different workloads on a given server endpoint.",
        lambda: check.datascale,
        flags.SCALE,
        long=help_texts.CHECK_DATASCALE,
    ),
)

DOWNGRADE: Final = _group(
    "downgrade",
    MAINTENANCE,
    "Downgrade related commands",
    _command(
        "downgrade validate <TARGET_VERSION>",
        "Validate downgrade capability before starting downgrade",
        lambda: cluster.downgrade_validate,
    ),
    _command(
        "downgrade enable <TARGET_VERSION>",
        "Start a downgrade action to cluster",
        lambda: cluster.downgrade_enable,
    ),
    _command(
        "downgrade cancel", "Cancel the ongoing downgrade action to cluster", lambda: cluster.downgrade_cancel
    ),
)

USAGE: Final = _command(
    "usage [prefix]",
    "Shows what uses space in the database and how to free it",
    lambda: usage.usage,
    flags.USAGE,
    long=help_texts.USAGE,
    example=help_texts.USAGE_EXAMPLES,
    title=MAINTENANCE,
    is_addition=True,
)
TOP: Final = _command(
    "top",
    "Shows which users, addresses, methods and prefixes cause the load",
    lambda: top.top,
    flags.TOP,
    long=help_texts.TOP,
    example=help_texts.TOP_EXAMPLES,
    title=MAINTENANCE,
    is_addition=True,
)
DOCTOR: Final = _command(
    "doctor",
    "Diagnoses cluster problems and suggests remedies",
    lambda: doctor.doctor,
    flags.DOCTOR,
    long=help_texts.DOCTOR,
    example=help_texts.DOCTOR_EXAMPLES,
    title=MAINTENANCE,
    is_addition=True,
)
BACKUP: Final = Command(
    "backup",
    "Manages the continuous backup of members with --backup-url",
    commands=(
        _command(
            "backup now",
            "Takes a base snapshot, waits and prints its revision",
            lambda: backup.now,
            is_addition=True,
        ),
    ),
    parents=(NAME,),
    title=MAINTENANCE,
    is_addition=True,
)
SWITCHOVER: Final = _command(
    "switchover <name>...",
    "Makes exactly the named members the voters",
    lambda: switchover.switchover,
    flags.SWITCHOVER,
    long=help_texts.SWITCHOVER,
    title=MAINTENANCE,
    is_addition=True,
)
HISTORY: Final = _command(
    "history <key> [--prefix]",
    "Lists the changes of a key or prefix, and who made them",
    lambda: history.history,
    flags.HISTORY,
    long=help_texts.HISTORY,
    example=help_texts.HISTORY_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
ROLLBACK: Final = _command(
    "rollback <key> [--prefix] (--revert=<first>[-<last>] | --to-rev=<revision> | --from-snapshot=<file>)",
    "Undoes changes of a key or prefix, using new writes",
    lambda: rollback.rollback,
    flags.ROLLBACK,
    long=help_texts.ROLLBACK,
    example=help_texts.ROLLBACK_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
KUBE: Final = Command(
    "kube",
    "Finds deleted Kubernetes objects and brings them back",
    commands=(
        _command(
            "kube deleted",
            "Lists deleted Kubernetes objects",
            lambda: deleted.deleted,
            flags.KUBE_DELETED,
            long=help_texts.KUBE_DELETED,
            example=help_texts.KUBE_DELETED_EXAMPLES,
            is_addition=True,
        ),
        _command(
            "kube undelete [<kind>/<name>]",
            "Brings back a deleted Kubernetes object or namespace",
            lambda: undelete.undelete,
            flags.KUBE_UNDELETE,
            long=help_texts.KUBE_UNDELETE,
            example=help_texts.KUBE_UNDELETE_EXAMPLES,
            is_addition=True,
        ),
    ),
    parents=(NAME,),
    title=KEYS,
    is_addition=True,
)
LS: Final = _command(
    "ls [prefix]",
    "Lists one level of keys and folders",
    lambda: listing.list_level,
    flags.FROM_SNAPSHOT,
    long=help_texts.LS,
    example=help_texts.LS_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
DUMP: Final = _command(
    "dump <prefix>",
    "Prints the keys with a prefix as YAML or JSON",
    lambda: dump.dump,
    flags.DUMP,
    long=help_texts.DUMP,
    example=help_texts.DUMP_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
EDIT: Final = _command(
    "edit <key>",
    "Changes the value of a key in an editor",
    lambda: edit.edit,
    long=help_texts.EDIT,
    example=help_texts.EDIT_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
APPLY: Final = _command(
    "apply <file>",
    "Writes the keys of a file or folder that differ from the cluster's",
    lambda: apply.apply,
    flags.APPLY,
    long=help_texts.APPLY,
    example=help_texts.APPLY_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
FIND: Final = _command(
    "find <pattern> [prefix]",
    "Searches keys or values for a regular expression",
    lambda: find.find,
    flags.FIND,
    long=help_texts.FIND,
    example=help_texts.FIND_EXAMPLES,
    title=KEYS,
    is_addition=True,
    error_code=2,  # as in grep
)
COPY: Final = _command(
    "cp <source> <destination> [--prefix]",
    "Copies a key or prefix",
    lambda: transfer.copy,
    flags.TRANSFER,
    long=help_texts.COPY,
    example=help_texts.COPY_EXAMPLES,
    title=KEYS,
    is_addition=True,
)
MOVE: Final = _command(
    "mv <source> <destination> [--prefix]",
    "Renames a key or prefix",
    lambda: transfer.move,
    flags.TRANSFER,
    long=help_texts.MOVE,
    example=help_texts.MOVE_EXAMPLES,
    title=KEYS,
    is_addition=True,
)

# The commands are in etcdctl's order, which determines the order of suggestions for a mistyped name.
ROOT: Final = Command(
    NAME,
    "A simple command line client for etcd3.",
    flags=flags.GLOBAL,
    has_hidden_flags=True,
    titles=(KEYS, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY),
    commands=(
        _command(
            "get [options] <key> [range_end]",
            "Gets the key or a range of keys",
            lambda: kv.get,
            (*flags.GET, *flags.FROM_SNAPSHOT),
            title=KEYS,
        ),
        _command(
            "put [options] <key> <value> (<value> can also be given from stdin)",
            "Puts the given key into the store",
            lambda: kv.put,
            (*flags.PUT, flags.PUT_TTL),
            long=help_texts.PUT,
            title=KEYS,
        ),
        _command(
            "del [options] <key> [range_end]",
            "Removes the specified key or range of keys [key, range_end)",
            lambda: kv.delete,
            flags.DELETE,
            title=KEYS,
        ),
        _command(
            "txn [options]",
            "Txn processes all the requests in one transaction",
            lambda: txn.txn,
            flags.TXN,
            long=help_texts.TXN,
            title=KEYS,
        ),
        _command(
            "compaction [options] <revision>",
            "Compacts the event history in etcd",
            lambda: kv.compaction,
            flags.COMPACTION,
            title=KEYS,
        ),
        HISTORY,
        ROLLBACK,
        _command(
            "lost-writes <data-dir> [--replay]",
            "Lists the writes that a failover has dropped, and replays them",
            lambda: lost_writes.lost_writes,
            flags.LOST_WRITES,
            long=help_texts.LOST_WRITES,
            title=KEYS,
            is_addition=True,
        ),
        KUBE,
        LS,
        DUMP,
        APPLY,
        EDIT,
        FIND,
        COPY,
        MOVE,
        ALARM,
        _command(
            "defrag",
            "Defragments the storage of the etcd members with given endpoints",
            lambda: endpoint.defrag,
            flags.CLUSTER,
            title=MAINTENANCE,
        ),
        DOCTOR,
        USAGE,
        TOP,
        BACKUP,
        SWITCHOVER,
        ENDPOINT,
        _command(
            "move-leader <transferee-member-id>",
            "Transfers leadership to another etcd cluster member.",
            lambda: cluster.move_leader,
            title=MAINTENANCE,
        ),
        _command(
            "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            "Watches events stream on keys or prefixes",
            lambda: watch.watch,
            flags.WATCH,
            title=KEYS,
        ),
        _command("version", f"Prints the version of {NAME}", lambda: main.version, title=UTILITY),
        LEASE,
        MEMBER,
        SNAPSHOT,
        _command(
            "make-mirror [options] <destination>",
            "Makes a mirror at the destination etcd cluster",
            lambda: mirror.make_mirror,
            flags.MIRROR,
            title=UTILITY,
        ),
        _command(
            "lock <lockname> [exec-command arg1 arg2 ...]",
            "Acquires a named lock",
            lambda: lock.lock,
            flags.LOCK,
            title=CONCURRENCY,
        ),
        _command(
            "elect <election-name> [proposal]",
            "Observes and participates in leader election",
            lambda: lock.elect,
            flags.ELECT,
            title=CONCURRENCY,
        ),
        AUTH,
        USER,
        ROLE,
        CHECK,
        Command(
            "completion",
            "Generate completion script",
            usage=f"{NAME} completion [{'|'.join(SHELLS)}]",
            run=_import_on_run(lambda: main.completion),
            parents=(NAME,),
            long=help_texts.COMPLETION,
            title=UTILITY,
        ),
        DOWNGRADE,
        _command("options", "Show the global command-line flags", lambda: main.global_options, title=UTILITY),
    ),
)

"""Features for operators. A member can run without any of them.

    backup      continuous backup to a directory or an object store, and restoring from it
    past        finds and replays the past of a running cluster in its archive
    join        `--join`: a member without data bootstraps a cluster, joins one or replaces itself
    root_user   `ETCD_ROOT_PASSWORD`: creates root, and enables authentication
    recover     builds a new cluster from the best of the remaining disks, snapshots and archives
    salvage     builds a new member from what is intact in a damaged data directory
    offline     reads and writes the files of stopped members
    invocation  the flags, errors and progress line of the command that runs an operation
    fencing     who stops when a recovered cluster meets the one that it replaces
    doctor      collects what the members report, compares it, and suggests remedies
    top_report  sums what the members have counted for `etcdpyctl top`
    console     the web console
    audit       the audit log: who has sent which request, and what came of it
    tracing     OpenTelemetry spans for client requests

`lifecycle` connects them to a member; the member and its ports never import them. They add no entry types
and no hidden keys to the replicated state, so they work in a cluster that also has etcd members. A tool
reports only what it has checked, and says what it could not check.

The packages are largely independent. Start with the `__init__.py` of the one that you need.
"""

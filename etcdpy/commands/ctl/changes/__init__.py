"""Brings keys into a wanted state with new writes, for `rollback`, `apply`, `cp`, `mv` and `kube undelete`.

Restoring a backup would stop the cluster and discard everyone's later writes. These commands instead write
the differences as ordinary transactions, while other clients keep writing.

The *target* is the wanted state: an earlier revision, or a file. The *baseline* is the cluster's revision
that the target is compared with; keys modified after the baseline are skipped.

    steps           preview, confirm and write; read it first
    history         reads keys from the cluster at a revision
    plan            stores the differences between target and baseline
    plan_watch      tracks all changes after the baseline
    limits          probes the server's limits, and splits the differences into transactions
    problems        finds missing permissions and space before the first write
    foreign_keys    refuses a mistyped prefix, and the keys of Kubernetes
    writer          sends the transactions; `signals` defers signals meanwhile
    report          prints the preview and the result; `diff` shows values
    revisions       spells and parses the revisions of a run, for its undo
    suggestions     builds the commands that the output suggests
"""

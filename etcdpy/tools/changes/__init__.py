"""Brings keys into a wanted state with new writes, for `rollback`, `apply`, `cp`, `mv` and `kube undelete`.

Restoring a backup would stop the cluster and discard everyone's later writes. These commands instead write
the differences as ordinary transactions, while other clients keep writing.

The *target* is the wanted state: an earlier revision, or a file. The *baseline* is the cluster's revision
that the target is compared with; keys modified after the baseline are skipped.

    plan            stores the differences between target and baseline; read it first
    plan_watch      tracks all changes after the baseline
    limits          probes the server's limits, and splits the differences into transactions
    problems        finds missing permissions and space before the first write
    writer          sends the transactions
    revisions       spells and parses the revisions of a run, for its undo
"""

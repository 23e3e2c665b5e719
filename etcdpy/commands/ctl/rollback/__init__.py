"""`etcdpyctl rollback`, which restores keys to an earlier state by issuing new writes.

Two revisions matter. The *target* is the revision to restore. The *baseline* is the cluster's revision when
the command first ran; keys modified after the baseline are skipped.

    command         the steps: compare, preview, confirm, write and report; read it first
    request         validates the command line
    history         reads keys from the cluster at a revision
    archive         reads the target from a backup; `evidence` checks that it belongs to this cluster
    plan            stores the differences between target and baseline
    plan_watch      tracks all changes after the baseline
    limits          probes the server's limits, and splits the differences into transactions
    writer          sends the transactions
    report          prints the preview and the result
"""

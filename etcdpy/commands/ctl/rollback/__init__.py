"""`etcdpyctl rollback`, which restores keys to an earlier state by issuing new writes.

Two revisions matter. The *target* is the revision to restore. The *baseline* is the cluster's revision when
the command first ran; keys modified after the baseline are skipped. The package `changes` makes the writes.

`--revert` limits the plan to the keys that some revisions have changed, and that still have those values.

    command         runs the steps; read it first
    comparison      finds target and baseline, and fills the plan; `merge` decides for `--revert`
    own_writes      separates several spans of `--revert` from the writes between them
    moves           refuses to remove the only copy of a moved value
    request         validates the command line
    archive         opens the target in a backup; `evidence` checks that it or a snapshot is this cluster's
    report          the wording of the preview and the result
"""

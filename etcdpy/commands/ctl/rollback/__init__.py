"""`etcdpyctl rollback`, which restores keys to an earlier state by issuing new writes.

Two revisions matter. The *target* is the revision to restore. The *baseline* is the cluster's revision when
the command first ran; keys modified after the baseline are skipped. `tools.changes` makes the writes.

    command         runs the steps; read it first
    comparison      finds target and baseline from the flags, and fills the plan with `tools.rollback`
    request         validates the command line
    archive         opens the target in a backup
    report          the wording of the preview and the result
"""

"""`etcdpyctl rollback`, which restores keys to an earlier state by issuing new writes.

Two revisions matter. The *target* is the revision to restore. The *baseline* is the cluster's revision when
the command first ran; keys modified after the baseline are skipped.

`history` and `archive` read keys, `plan` stores the differences between target and baseline, `limits` splits
the differences into transactions, `writer` sends the transactions, and `plan_watch` tracks all changes after
the baseline.
"""

"""`etcdpyctl rollback`: puts keys back as they were, as new writes.

Two revisions matter. The *target* is the one whose keys are put back. The *baseline* is the cluster's
revision when the command first ran; a key that has changed after it is left alone.

`history` and `archive` read keys, `plan` stores the differences between target and baseline, `limits`
divides them into transactions, `writer` sends those, and `plan_watch` follows all changes after the baseline.
"""

"""Members compare their keys with each other, so that one that has gone wrong is noticed and not copied.

A member cannot see all of its own faults: after a stale page, bad memory or a bug it writes wrong records
with right checksums. Only a comparison with its peers finds those. A member that a majority contradicts is
*outvoted*, and *steps aside*: it refuses its clients, so that they use another member. Nothing of a
comparison goes into the Raft log.

    trail          the revision and a running digest after each applied entry; compared every second or two
    sum_scans      a digest of all stored checksums, for what was applied before a start or a snapshot
    hashes         HashKV, for etcd, and where the checksums cannot be compared
    comparison     the task that runs these comparisons; `peer` has its state for each peer
    standing       collects their results, begins an urgent scrub, and makes the member step aside
    disagreement   the known differences, and their file
    votes          pure: is this member outvoted, and whose database may replace its own?
    copy_decision  pure: may this member send its database?
    copies         the comparisons before a database is sent

The invariants are:

- A comparison that cannot be made, or gets no answer, has no result. It is never unequal.
- A difference deletes nothing. It ends only if all records are equal, or if a database or a member is gone.
- A member steps aside only if a majority of the voters agree with each other and contradict it.
- A member that differs is replaced only if damage of its own explains the difference. Its file is kept.
"""

MANUAL = "see docs/operate/corruption.md in etcdpy's source, or run `etcdpyctl doctor`"

"""Members compare their keys, accounts and leases, so that one that has gone wrong is noticed and not copied.

A member cannot see all of its own faults: after a stale page, bad memory or a bug it writes wrong records
with right checksums. Only a comparison with its peers finds those. A member that a majority contradicts is
*outvoted*, and *steps aside*: it refuses its clients, so that they use another member. If no majority can
form, that is a *tie*. Only in a tie about keys are both sides *undecided*, and step aside. In any other, they
keep serving, and still compare their keys. No comparison goes into the Raft log.

    trail          the revision and digests after each applied entry; compared every second or two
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
- A majority is more than half of the voters, or of a quorum of them if the others cannot vote.
- A member keeps serving while a majority has its data, or while the votes that it awaits could make one.
- A member whose data is in dispute is never copied, because the copy would be a second vote for it.
- A member that differs is replaced only if damage of its own explains the difference. Its file is kept.
"""

KEYS = "keys"
ACCOUNTS = "users and roles"
LEASES = "leases"
SUBJECTS = (KEYS, ACCOUNTS, LEASES)  # in which two members can differ, gravest first

MANUAL = "see docs/operate/corruption.md in etcdpy's source, or run `etcdpyctl doctor`"
DECIDE = f"start the members that are down, or choose the right data, {MANUAL}"

"""Keeps a recovered cluster and the cluster that it replaces from both starting, where that is safe.

A recovery assumes that the old quorum is gone for good, and the operator may be wrong about that. Nothing can
prove which side the clients need, so this package only refuses starts. The invariants are:

- A member that has had a leader since its start is never stopped because of another cluster.
- A fence strands no write. An old member is fenced only if `recover` has read each client's write in its log,
  and so has either kept it or reported it as left out.

No decision reads a clock, and what is unknown fences nobody. Read `rule` first, then `guard`.

    rule        the decisions, as pure functions
    records     the record of a recovery, and what members report to each other
    first_start the checks of a member that was recovered or set aside
    guard       the checks of a running member, and its answers
    contacts    the logs and metrics about two clusters that both go on
    writes      finds the clients' writes in a log
    files       the stored record, and the mark of `recover --set-aside`
    codec       the JSON in those files and in requests
"""

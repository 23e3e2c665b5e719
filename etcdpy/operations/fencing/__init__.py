"""Keeps a recovered cluster and the cluster that it replaces from both serving, where that is safe.

A recovery assumes that the old quorum is gone for good, and the operator may be wrong about that. Nothing can
prove which side the clients need, so this package never stops a side that serves. The invariants are:

- A member that has had a leader since its start is never affected by another cluster.
- An old member that starts, and reaches a recovered cluster with a leader, helps to elect nobody. It keeps
  its writes, and reports how many the recovery has not read.
- An old cluster that has served beside the recovered one is never kept down by it, even after a restart.
- Only a read replica moves to a recovered cluster by itself, and only if that one has all its writes.

No decision reads a clock, and what is unknown fences nobody. Read `rule` first, then `guard`.

    rule        the decisions, as pure functions
    records     the record of a recovery, and what members report to each other
    first_start the checks of a member that was recovered or set aside
    guard       the checks of a running member, and its answers
    witnesses   the archive and the `--join` URLs, which can reveal a recovery that no peer shows
    contacts    the logs and metrics about two clusters that both go on
    writes      finds the clients' writes in a log
    files       the stored record and exemptions, and the mark of `recover --set-aside`
    codec       the JSON in those files and in requests
"""

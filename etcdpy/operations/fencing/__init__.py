"""Decides who stops when a recovered cluster meets the cluster that it replaces, or another recovery of it.

A recovery assumes that the old quorum is gone for good, and the operator may be wrong about that. So a side
that has written since the recovery is never stopped. The invariants are:

- A member fences only itself. It then exits, and keeps its data.
- Clocks decide only who stops, never what is kept. Members exchange ages, so their clocks need not agree.
- Silence and an unreadable archive prove nothing.
- What a member cannot know counts as a write.

Read `rule` first, then `guard`.

    rule        the decision, as a pure function of two sides
    sides       what a member reports about its cluster, and the record of a recovery
    guard       collects the reports, and acts on the decision
    knowledge   builds this member's report; `saver` stores what it has learned
    contacts    the other clusters that a member has met, and its logs and metrics about them
    first_start keeps a member that was set aside from bootstrapping
    asking      the requests to other peer ports, also to those of etcd and earlier releases
    last_write  finds the last write of a client in a member's log
    files       what is stored: the record, the last write, and the marks of `etcdpyutl recover`
    codec       the JSON in those files and requests
"""

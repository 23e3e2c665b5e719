"""The Raft consensus algorithm as a pure state machine: no socket, clock, thread, file or random source.

The caller feeds a `RawNode` with ticks, messages and proposals. The node returns its output as a `Ready`:
entries to persist, messages to send and committed entries to apply. The caller does that work, then calls
`advance`. The same input always gives the same output, so the simulator can replay a run.

Invariants:

- The term and the commit index never decrease, and a committed entry is never replaced.
- A member's own vote and its own copy of an entry count toward a quorum only once they are persisted.
- A leader never commits an entry from an earlier term by counting replicas.
- At most one `Ready` is outstanding, and a leader accepts one configuration change at a time.
- Messages from the network pass `codec.check_message` first, so a failed assertion is always our bug.

Read `raw_node` first. Other packages use only `raw_node`, `messages`, `codec`, `config` and `errors`.

    raw_node        the interface: input methods, `ready` and `advance`
    messages        entries, messages, configurations and `Ready`
    core            a member's state, the term rules, and the table of role transitions
    follower        appends, heartbeats and snapshots from the leader; forwarding requests to the leader
    election        campaigns, pre-votes and votes
    early_election  replacing a leader whose process has exited, before the election timeout
    leader          proposals, replication, the commit rule, heartbeats, reads, leadership transfer
    log             the entries in memory, and the saved, commit and applied indexes
    tracker         quorums, and each follower's progress and flow control
    confchange      adding, promoting and removing one member
    read_only       heartbeat rounds, and the linearizable reads that wait for them
    codec           etcd's wire format, and the validation of received messages
"""

"""The Raft consensus algorithm as a pure state machine: no socket, clock, thread, file or random source.

The caller feeds a `RawNode` with ticks, messages and proposals. The node returns its output as a `Ready`:
entries to persist, messages to send and committed entries to apply. The caller does that work, then calls
`advance`. The same input always gives the same output, so the simulator can replay a run.

Role transitions (without pre-vote, an election timeout leads directly to candidate):

    from            event                                           to
    any but leader  election timeout, if it is a voter              pre-candidate
    pre-candidate   a quorum grants the pre-vote                    candidate
    follower        TIMEOUT_NOW, or an early pre-vote succeeds      candidate
    candidate       a quorum grants the vote                        leader
    (pre-)candidate vote lost, or message from the term's leader    follower
    leader          no quorum for an election timeout (CheckQuorum) follower
    any             higher term (exceptions: `Core._check_term`)    follower

Invariants:

- The term and the commit index never decrease, and a committed entry is never replaced.
- A member's own vote and its own copy of an entry count toward a quorum only once they are persisted.
- A leader commits by counting replicas only for entries of its own term.
- At most one `Ready` is outstanding, and a leader accepts one configuration change at a time.
- Messages from the network pass `codec.check_message` first, so a failed assertion is always our bug.

Read `raw_node` first, then `messages.Ready` and `core`, which holds the state and the rules for all roles.
`follower`, `election`, `early_election` and `leader` have the message handlers. `log`, `tracker`,
`confchange` and `read_only` have the data structures. `codec` converts to and from etcd's wire format, with
`fast_decoding` as its fast path. Other packages use `raw_node`, `messages`, `codec`, `config` and `errors`.
"""

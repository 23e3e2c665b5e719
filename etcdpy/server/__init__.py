"""One member of a cluster: it turns requests into log entries, saves them, and applies the committed ones.

    member, inbox, proposals    the Raft node, the state, and the proposals that wait for Raft or for a result
    raft_loop                   feeds Raft, then saves, sends and applies its output (`committed_entries`)
    linearizable_reads          reads that wait for a read index (lease renewals use `quorum_contact`)
    leader_monitor, lost_proposals, forwarded_proposals     what happens around a leader change
    member_api                  what clients can request; also `logins`, `membership_changes` and `downgrade`
    account_log                 log lines about users, roles, failed logins and rejected tokens
    peer_api, peers             what peers can request, and what the member needs from the peer port
    runtime, platform           assemble a member from a clock, a disk and threads, real or simulated
    ticker                      the timer; a follower ticks when the heartbeat arrives
    damage_guard                what clients get from a member whose database is damaged
    history, origin, stored_id  tell clusters apart that were bootstrapped or restored with the same flags
    scheduler                   runs long work in short steps
    agreement/                  compares the keys with those of the other members
    apply/                      applies one entry to the state
    background/                 periodic tasks: leases, compaction, Raft snapshots, watch delivery, checks
    disk/                       writes the Raft log
    repair/, damage             finds damage in the database, and repairs it from another member
    report/                     metrics and status; the counts are kept in `counters`
    snapshots/                  sends and receives the database
    space/                      the quota, full disks and defragmentation
    startup/                    opens or creates the data directory

Dependencies go one way: `RaftLoop` calls the tasks, and the tasks use `Member` or its parts. `Member` does
not refer back to either. `Runtime` creates them all. The invariants are:

- Everything runs on one event loop, and nothing here opens a socket. Threads get jobs that share no state.
- A follower acknowledges entries only after saving them. Entries are applied once each, in log order.
- A proposal's callback is called exactly once. No proposal is retried, since it could be applied twice.
- A received snapshot replaces `Member.state`, so code that keeps a store across callbacks must check that the
  store is still current.
- An unexpected exception in a callback stops the member (`Member.run`). A restart recovers from the WAL.

Start with `member.py`, then `raft_loop.py`.
"""

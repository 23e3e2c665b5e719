"""One member of a cluster: it turns requests into log entries, saves them, and applies the committed ones.

The layers, from the top; each imports only those below it:

    peer_api        what peers can request
    runtime         assembles a member from a clock, a disk and threads, real or simulated
    requests/       what clients can request
    loop/           feeds Raft, then saves, sends and applies its output
    report/         metrics and status
    tasks/          periodic tasks: leases, compaction, Raft snapshots, watch delivery, checks
    space/          the quota, full disks and defragmentation
    startup/        opens or creates the data directory
    snapshots/      sends and receives the database
    repair/         finds damage in the database, and repairs it from another member
    agreement/      compares the keys with those of the other members
    disk/           writes the Raft log
    process/        file descriptors, CPUs and uncaught exceptions
    member/         `Member`: the Raft node, the state, and the requests that wait for Raft
    apply/          applies one entry to the state
    interfaces/     errors, proposals, the scheduler, and the interfaces to the system and to peers

Dependencies go one way: `RaftLoop` calls the tasks, and the tasks use `Member` or its parts. `Member` does
not refer back to either. `Runtime` creates them all. The invariants are:

- Everything runs on one event loop, and nothing here opens a socket. Threads get jobs that share no state.
- A follower acknowledges entries only after saving them. Entries are applied once each, in log order.
- A proposal's callback is called exactly once. No proposal is retried, since it could be applied twice.
- A received snapshot replaces `Member.state`, so code that keeps a store across callbacks must check that the
  store is still current.
- An unexpected exception in a callback stops the member (`Member.run`). A restart recovers from the WAL.

Start with `member/member.py`, then `loop/raft_loop.py`.
"""

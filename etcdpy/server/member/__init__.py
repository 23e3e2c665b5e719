"""`Member` and its parts. The folders above use them, and they call those folders only through hooks.

member                  the Raft node, the state, and the requests that wait for Raft
state                   the replicated state: what entries change and snapshots contain
inbox                   proposals that Raft has not accepted yet
linearizable_reads      reads that wait for a read index
quorum_contact          whether a leader may confirm a lease renewal without contacting a quorum
history_id, origin      distinguish clusters that were bootstrapped or restored with the same flags
stored_id               the file in which each of those two is stored
counters                the counts and histograms behind the metrics
member_log              the log lines of `Member`
account_log             log lines about users, roles, failed logins and rejected tokens
"""

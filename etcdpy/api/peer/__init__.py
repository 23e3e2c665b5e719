"""The peer port: Raft messages and other requests between members, in etcd's rafthttp protocol over HTTP/1.1.

The protocol matches etcd's, so etcd and etcdpy members can form one cluster. A Raft message takes one of
three channels:

    stream      a long-lived HTTP response, opened by the receiver; one for appends, one for the rest
    pipeline    one POST per message, used while no stream is open
    snapshot    one POST with the message followed by the whole database

The port also serves the requests that followers forward to the leader (lease renewals, lease TTLs, learner
promotions), version and hash checks, and the member list that a new member needs to start.

Invariants:

- Sending never blocks. If a queue is full, the message is dropped and the peer is reported as unreachable.
- The transport never resends a Raft message, because a duplicated proposal would be applied twice. Forwarded
  requests are retried, because repeating them is harmless.
- Raft traffic with a different cluster id is refused. So is any request with a different history id or
  origin, which comes from another cluster that has the same ids (see `server.member.history_id`).
- Every incoming message is validated, and a snapshot's database is fsynced, before Raft sees it.
- Statuses and error texts match etcd's exactly, because etcd members compare them.

Files:

    port                      wires the parts together (read this first)
    transport, remote_member  keep the connections to the other members, and send Raft messages
    streams, codec            write and read the streams; their formats
    listener, headers         serve incoming requests; check their version and ids
    local_member              what the port needs from the member, including snapshot transfer
    recovery                  the interface to fencing, after a recovery has replaced a cluster
    calls                     requests for versions, hashes and free space
    leader_requests           requests to the leader, queued, batched and retried by `forwarded_calls`
    initial_cluster           finds the cluster on first start, using `discovery` or `srv_discovery` if needed
    startup                   the steps of a start that check the data, open the port and start Raft
    rollout                   decides when a rolling restart may go on after this member's start
    addresses                 compares and probes the peer URLs of another cluster
    url_check                 warns if the peer URL flag differs from the stored URLs
    tls, probing, metrics     peer certificates; round-trip times; `etcd_network_*`
"""

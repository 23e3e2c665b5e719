"""The two ports of a member. They translate between bytes on a socket and calls to `etcdpy.server`.

    rpc     the client port: gRPC services, the JSON gateway, health checks and metrics
    v2      the optional v2 API on the client port, with its own store
    peer    the peer port: Raft messages, snapshots and forwarded requests, in etcd's protocol

Both bind their addresses with `listen_urls`. HTTP handlers await the member's operations through `callbacks`.

Everything that arrives is untrusted, and is validated here before the member sees it. The ports never change
the replicated state themselves: a write is proposed to the log, and its response is sent once the entry has
been applied. A client's write is never sent twice. Under overload, requests wait rather than fail.

Start with `rpc/services/kv.py` for a client request, or with `peer/transport.py` for a Raft message.
"""

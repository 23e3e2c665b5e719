"""The v2 API, which etcd had until 3.5 (`--enable-v2`): its store, its log entries and its HTTP endpoints.

    store             the tree of keys, its history and its watchers
    http              the endpoints below `/v2/`
    extension         makes the store a part of the member's replicated state
    raft_statistics   counts Raft messages for `/v2/stats`

`embed` connects it to a member in two places: `V2Extension` is the replicated store, `V2Api` serves HTTP.
"""

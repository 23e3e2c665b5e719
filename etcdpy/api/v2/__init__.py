"""The v2 API (`--enable-v2`), which etcd supported up to 3.5: store, log entries and HTTP endpoints.

    store             the tree of keys, its history and its watchers
    http              the endpoints below `/v2/`
    extension         makes the store a part of the member's replicated state
    growth            refuses writes that grow the store during a NOSPACE alarm
    raft_statistics   counts Raft messages for `/v2/stats`

`lifecycle` adds two objects to a member: `V2Extension` is the replicated store, and `V2Api` serves HTTP.
"""

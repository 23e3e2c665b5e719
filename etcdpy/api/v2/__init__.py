"""The v2 API, which etcd had until 3.5 (`--enable-v2`): its store, its log entries and its HTTP endpoints.

`embed` connects it to a member in two places: `V2Extension` is the replicated store, `V2Api` serves HTTP.
"""

"""Decodes the requests in committed log entries, checks them, and applies them to the replicated state.

    applier              the table of request kinds, and the order of checks for every request
    request_kinds        one row of that table
    requests             wraps a request in a log entry, and decodes it again
    old_requests         entries in the v2 format
    repeated_logins      writes each login three times, for etcd up to 3.5.2
    request_checks       validates KV requests before they are proposed
    permissions          the permissions that each request needs
    quota                the space quota and the size estimate of a request
    alarms               the NOSPACE and CORRUPT alarms
    txn                  executes puts, range deletes and Txns
    short_writes         executes a single-key delete or a short Txn in one step
    compares             evaluates the compares of a Txn
    large_txn_response   ranges of a Txn that are read after it was applied
    stepped_write        applies a large write in steps, and publishes it atomically
    lookups              the keys that a request may look up
    entry_fetches        fetches their pages before entries are applied, if the file is larger than memory
    steps                work as a generator that can be paused

Writes arrive as the types of `proto.wire.kv_requests`, whichever decoder read them. Start with `applier`.
"""

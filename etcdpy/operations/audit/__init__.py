"""The audit log (`--audit-log-path`): one line of JSON for each request that this member has received.

    audit       opens the log, and connects it to the client port, the v2 API and the expiry of leases
    operations  the name, the level and the fields of each RPC
    calls       follows one RPC, and decides its outcome
    keys        the lines of puts, deletes and Txns
    v2          follows the requests of the v2 API
    recorder    applies the level and the filters
    failures    sums up repeated failures
    lines       encodes the fields
    output      the queue and the thread that write the lines

A line has only the fields that these modules name, so no value, password or token can reach it. The status of
a call does not tell whether it has changed anything, so the outcome of a write comes from its applied entry.
"""

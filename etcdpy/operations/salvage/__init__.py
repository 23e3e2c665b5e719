"""`etcdpyutl salvage`, which builds a new member from what is intact in a damaged data directory.

The original is read with `pread` only, and LMDB never opens it. A record, its checksum, its index entry, its
link and its log entry describe the same write, so each can confirm, name or replace another.

Invariants:

- Nothing in the original is changed or created.
- A key that may differ from its last acknowledged state is listed. If it cannot be named, its revision is.
- Authentication stays on if it may have been on, and a grant that contradicts its digest is removed.
- Keys and log entries are kept in a scratch file. Only the small tables are in memory, as in a member.

Limits:

- A log whose end is cut off or zeroed exactly between two records looks complete.
- Releases before 0.4.0 wrote no checksums, so only a complete log reveals a changed value in their databases.
- The new volume needs space for two copies of the current keys, the log, and an index of the old records.

Read `request` first, then `rebuild`.

    request     what the command asks for, and the writing of the new member
    source      the checks of the damaged directory, and the scratch database
    rebuild     the steps, and the choice between the database and a replay of the whole log
    log         reading a log with holes, and the raft snapshots
    pages       reading LMDB's pages and trees despite damage; `shapes` recognises a table by its rows
    catalog     choosing one of the states in the file
    tables      collecting each table's rows, also from pages that no tree leads to
    keys        choosing the newest intact record of each key, and naming the lost ones
    unnamed     taking keys from the log whose records and index entries are both lost
    unverified    comparing the records that have no checksum with the log
    small       checking and correcting the tables that have only a digest
    accounts, leases, v2    rebuilding those tables if the digest does not match
    replay      applying the rest of the log, and tracking the outcomes that depend on a loss
    placeholders    the keys whose newest value is lost, during that replay
    report      what was lost, as text or JSON
"""

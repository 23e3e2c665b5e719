"""Continuous backup and point-in-time recovery, in a directory or an object store.

A periodic snapshot loses all writes since it was taken, and cannot return to the moment before a mistake. So
members also upload their committed log every few seconds.

A restore or a recovery gives a cluster a new history, in which the same index means another entry. An
*archive* therefore has one *timeline* for each history. A timeline consists of *bases* (full snapshots) and
*segments* (runs of committed raft entries). A restore opens the newest base before the requested moment and
replays the segments after it with the member's own apply code. `docs/formats.md` describes the files.

Invariants:

- Files are immutable. Segments and manifests are created only if their name is free, so members need no
  coordination: the loser of a race continues after the winner's file.
- Within a timeline, an index always means the same committed entry. A member compares a timeline with its own
  log before it appends, and otherwise creates a new timeline.
- A base exists only once its manifest does, and the manifest is created after the snapshot was read back.
- Pruning keeps one base from before the retention period, and verifies it before deleting older files.
- Checksums, sizes and digests can be verified without the private key. Members verify the files that the
  newest state needs, and make a new base if one is damaged.
- A restore either reaches the requested moment or fails. It never falls back to an earlier moment.
- A failing store never blocks or stops a member. Store calls block, so a member runs them in threads.

    format, names    the data model and the file names; read `format` first. `documents` encodes it as JSON
    archive          reads and writes single files, with `packing` (zstd) and `encryption` (age)
    store            the interface of `directory_store` and `object_store` (S3, GCS, Azure)
    location         parses the archive's URL
    catalog          lists what is restorable, and chooses the files for a moment (see `moments`)
    decision         the rules of that choice and of pruning, as pure functions
    log              finds and reads segments; `scan` reads all their headers into a `log_map`
    replay           restores a moment: `bases` opens a base in a `workspace`, `applying` applies the log
    change_replay    reports the changes of keys during a replay; `authors` finds their user, member and time
    store_reader     answers Range requests from a replay
    lineage          follows a timeline's ancestors; `forks` finds where each one was left
    verification     checks a whole timeline; `comparison` compares two states
    newest_accounts  the users and roles that a restore reverts
    retention        prunes old files
    archiver/        the member's side: uploads segments and bases
"""

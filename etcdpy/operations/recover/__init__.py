"""`etcdpyutl recover`, which builds a new single-member cluster from the best of several sources.

After the loss of a quorum, the remaining data directories, snapshots and backup archives each end at another
point. These are the *sources*. Picking one by hand can silently lose writes that only the others have.

The command takes the best *base*, which is a complete database, and applies the newest log that provably
continues it. It passes the result to the writer in `offline.new_member`. Only a corrupt database that
nothing can replace is salvaged. If that loses data, the operator has to choose it.

Invariants:

- No source is changed. `--in-place` moves the old data aside, and deletes nothing.
- The result has every acknowledged write that any source has. If that cannot be proved, nothing is built.
- Data that is listed, exchanged or set aside is named in the report if the result lacks any of its writes.
- The new revision is far above that of every source, and of the data that it replaces.

Read `decision` first, then `recovery`.

    facts       what is known about a source
    decision    the choice, as a pure function of the facts
    losses      the writes that each choice gives up
    timelines   the choice among the timelines of an archive, also pure; `timeline_facts` reads them
    requests    one class for each form of the command; `forms` runs them
    recovery    the steps
    arguments   checks a request's paths, and completes the new member's settings
    source      the base class of `directory`, `archive` and `snapshot`, which collect facts and load data
    description a stand-in for a directory on another machine; `describing` writes it
    continuation    applying one source's log to a base
    member_log  reading parts of an intact or damaged log
    replaced    the data that `--in-place` replaces
    scope       the clusters that it replaces, and the record of them
    old_members their members, and the check that those have stopped
    moves       `--set-aside` and `--go-back`; `way_back` chooses what the latter restores
    exchange    moving the new data into the place of the old, despite crashes
    report      the output, as text or JSON
"""

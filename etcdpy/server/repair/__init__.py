"""Finds damage in the member's database, and replaces the database with that of a healthy member.

A disk can damage a member's database while its peers still have the same data intact. Without a repair, an
operator would have to remove the member and add it again.

    repair            the task that gathers the facts for the next three modules, and acts on their decisions
    source_decisions  pure: may a database be requested, and from which peer?
    file_decisions    pure: may this database be installed, or this file deleted?
    hand_over         pure: does the leadership move to a healthier member?
    stalls            the deadline of a flush, and the memory of recent stalls
    obstacles         the codes and texts that say why there is no repair
    damage_guard      what clients get from a member whose database is damaged
    failed_transfers  when to ask again, and what to tell the operator
    repair_log        the limit on the rate of repairs
    scrubber          reading the whole database slowly, to find damage early
    stand_in          the empty database of a member that cannot open its own

What was found is recorded in `server.interfaces.damage`. The invariants are:

- Only the database is replaced. The member keeps its log, its vote and its id, and goes on voting.
- An entry that needs damaged data is never failed. It waits for the repair.
- Nothing is replaced unless a healthy member has sent a complete database that matches this member's log.
  The exception is a file that leaves no room for its replacement, while a quorum of healthy members agrees.
- `server.agreement` decides whether members that differ may repair each other.
"""

"""The command `recover`, which builds a new single-member cluster from the best of several sources.

It only chooses. Salvage and the two restores do the work.

Invariants:

- No source is changed.
- The result has every acknowledged write that any source has. If that cannot be proved, nothing is built.
- The new revision is far above that of every source.

Read `decision` first, then `command`.

    facts       what is known about a source
    decision    the choice, as a pure function of the facts
    command     the steps
    arguments   the sources and the new member, from the command line
    source      the base class of `directory`, `archive` and `snapshot`, which collect facts and build
    member_log  reading parts of an intact or damaged log
    report      the output, as text or JSON
"""

"""The commands `cp` and `mv`, built on `changes`.

    command         checks the command line, and runs the steps; read it first
    comparison      fills the plan of a run, or of its undo
    locks           recognizes the keys that must not be copied or moved
    plan            stores writes with their leases and partners
    revisions       spells and parses the revisions of a run, for its undo
    writer          handles the conflicts that the plan's watch cannot see
    report          the wording of the preview and the result

The undo is the same command with `--revert`. `rollback` would not do: it skips keys with leases, covers only
one of the two prefixes, and also reverts what other clients wrote between the transactions.
"""

"""The commands `cp` and `mv`, built on `changes`.

    command         checks the command line, and runs the steps; read it first
    comparison      fills the plan of a run, or of its undo
    plan            stores writes with their leases and partners
    writer          handles the conflicts that the plan's watch cannot see
    report          the wording of the preview and the result

The undo is the same command with `--revert`. `rollback` would not do: it skips keys with leases, and covers
only one of the two prefixes.
"""

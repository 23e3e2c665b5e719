"""The commands `cp` and `mv`, built on `tools.transfer`.

    command         checks the command line, and runs the steps; read it first
    report          the wording of the preview and the result

The undo is the same command with `--revert`. `rollback` would not do: it skips keys with leases, and covers
only one of the two prefixes.
"""

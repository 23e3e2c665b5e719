"""`etcdpyctl history`, which lists the changes of a key or prefix. It is built on `tools.history`.

command         validates the command line, chooses the source and builds the undo command; read it first
archive         reads changes from the archive of `--from-backup`, and from the cluster where it lacks them
report          prints the result
"""

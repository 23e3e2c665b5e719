"""`etcdpyctl history`, which lists the changes of a key or prefix, newest first.

command         validates the command line, chooses the source and builds the undo command; read it first
changes         the rows, and a collector that keeps only the newest ones
cluster         reads changes from the cluster's history; `past_events` runs its watches
archive         reads changes from a backup archive, and from the cluster where the archive lacks them
report          prints the result
"""

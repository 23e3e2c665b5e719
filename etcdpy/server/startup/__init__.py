"""Starts a member from its data directory: recovery, new clusters and `--force-new-cluster`."""

"""Continuous backup: an archive of committed entries and bases, in a directory or an object store.

`docs/backup-format.md` describes the files. Calls on a store block, so a member makes them in threads.
"""

"""Decides which keys a rollback restores.

merge           limits a plan to the keys that some revisions have changed, and that still have those values
own_writes      separates several spans of revisions from the writes between them
moves           finds a moved value whose only copy the plan would remove
"""

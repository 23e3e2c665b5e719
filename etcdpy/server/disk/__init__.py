"""Raft log persistence: determines what must be written, then writes and syncs it."""

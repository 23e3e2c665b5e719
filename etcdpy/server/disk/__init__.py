"""Writes the Raft log to the disk.

log_writer      turns Raft's output into jobs, and runs them on the event loop or in a thread
kernel_sync     syncs a file asynchronously, without a thread
"""

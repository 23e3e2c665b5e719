"""Writes the Raft log to the disk.

log_writer      turns Raft's output into jobs, and runs them without waiting for their syncs
kernel_sync     syncs a file asynchronously, without a thread
"""

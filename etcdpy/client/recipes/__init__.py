"""Coordination built on keys, leases and watches: locks, elections, semaphores, queues and discovery.

Most recipes stand on `waiting_line`, in which each client writes a key and waits for those before it. The
keys are compatible with those of earlier releases, and for locks, elections and discovery with etcd's.
"""

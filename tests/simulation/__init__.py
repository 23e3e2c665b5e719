"""Deterministic simulation of whole clusters on simulated clocks, disks and networks, with faults.

simulator    one run, from its seed to the checks of the final state; read it first
conditions   what a seed chooses: network, disks, flags and the mix of faults
faults       injects crashes, partitions, resets, pauses and full disks; `damage` damages databases
machine      runs a production member on simulated parts: `clock`, `loop`, `disk`, `database`, `backend`
network      links and partitions; `sockets` are its TCP connections, and `peers` connects the peer port
checkers     the invariants of Raft and of the stores; `linearizability` checks the clients' history
clients      read and write keys; `watchers`, `leases` and `bulk` add more clients; `reads` reads ranges
operators    change members and users, compact, defragment and compare hashes
backups      archivers with an unreliable store, and the checks of their archive
memory_store that store: a backup archive in memory, with injected faults
run          the command line, which runs many seeds
mutations    deliberate bugs that the simulator must find; `scenarios` has the rare faults that some need

The `test_*.py` files run a few seeds, and test the simulated parts. `quiet_cluster` is a helper of theirs.

A simulation depends only on its seed. It runs the production member, and replaces only the client port,
clock, event loop, threads, disk, database and network.
"""

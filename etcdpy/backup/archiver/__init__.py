"""The member's side of continuous backup: it uploads applied entries and bases.

All decisions are made on the event loop, with the member's clock. Whatever blocks is a job of a `Worker`, so
the simulator runs the same code. `service` connects it to real threads and snapshots.
"""

"""The member's side of continuous backup: uploads applied entries and base snapshots.

All decisions are made on the event loop, using the member's clock. Blocking work runs as jobs of a `Worker`,
so the simulator runs the same code. `service` connects the archiver to real threads and snapshots.
"""

"""Runs incidents on three members of etcdpy and of etcd, and checks what other clients suffer.

    python -m benchmarks.incidents [NAME ...] [--scale 1.0] [--save incidents]

The exit code is 0 if every figure has passed, 1 if one has not, and 2 if the only gaps are incidents that
could not run on this machine.
"""

import sys

from . import large, leases, overload, peers, read_sizes, store, storms, volumes
from .runner import main

INCIDENTS = (
    *leases.INCIDENTS,
    *peers.INCIDENTS,
    *store.INCIDENTS,
    *large.INCIDENTS,
    *overload.INCIDENTS,
    *read_sizes.INCIDENTS,
    *storms.INCIDENTS,
    *volumes.INCIDENTS,
)

if __name__ == "__main__":
    sys.exit(main(INCIDENTS, __doc__))

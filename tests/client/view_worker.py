"""A client process for `test_view_faults.py`: writes random transactions, and prints each state of its view.

Its arguments are the endpoints, and "sync" or "asyncio". Each line is JSON: the process id, where the state
was seen, the revision, and the contents.
"""

import contextlib
import json
import logging
import os
import random
import select
import sys

from etcdpy.client import EtcdError, Settings, op, prefix
from tests.client.faults import CALL_TIMEOUT_S, WAIT_S_MAX
from tests.client.loop_thread import connector

KEYS = [f"view/{number}" for number in range(12)]
PAUSE_S = 0.02


def print_state(source, revision, contents):
    line = json.dumps([os.getpid(), source, revision, {key.decode(): one for key, one in contents.items()}])
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def mirror_into(contents):
    """Return a callback that rebuilds the contents of a view from its changes alone."""

    def apply(changes):
        for change in changes:
            if contents.pop(change.key, None) != change.previous:
                print_state("wrong previous value", change.revision, contents)
            if change.type == "put":
                contents[change.key] = change.value
        print_state("changes", changes.revision, contents)

    return apply


def random_transaction():
    values = [None, "no number", *(str(random.randrange(10**6)) for _ in range(4))]
    chosen = {key: random.choice(values) for key in random.sample([*KEYS, "outside"], random.randint(1, 4))}
    return [op.delete(key) if value is None else op.put(key, value) for key, value in chosen.items()]


def main(endpoints, kind):
    logging.getLogger("etcdpy.client").setLevel(logging.ERROR)
    with connector(kind) as connect:
        settings = Settings(keepalive_time=5, keepalive_timeout=CALL_TIMEOUT_S)
        client = connect(endpoints, timeout=WAIT_S_MAX, settings=settings)
        view = client.view(prefix("view/"), decode=int)
        view.on_change(mirror_into({}), initial=True)
        writer = client.within(CALL_TIMEOUT_S)
        while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
            source = "read"
            with contextlib.suppress(EtcdError, TimeoutError):
                revision = writer.txn(then=random_transaction()).header.revision
                view.wait_for_revision(revision, CALL_TIMEOUT_S)
                source = "own write" if view.revision >= revision else "own write is missing"
            snapshot = view.snapshot()
            invalid = snapshot.errors
            valid = {key: snapshot[key] for key in snapshot if key not in invalid}
            print_state(source, snapshot.revision, valid)


if __name__ == "__main__":
    main(*sys.argv[1:])

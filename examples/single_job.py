"""A periodic job that runs on one of several replicas. Another one takes over when it stops or dies.

    python examples/single_job.py one &
    python examples/single_job.py two &
    etcdpyctl watch shop/report

Each replica needs a name of its own.
"""

import signal
import socket
import sys
import time

from etcdpy.client import Client, EtcdError, op

TTL_S = 5  # how long the job pauses after its replica has died
INTERVAL_S = 1


def lead(client: Client, replica: str) -> None:
    """Wait until this replica leads, and run the job for as long as it does. Then raises NotHeld."""
    with client.election("report-leader", ttl=TTL_S) as election:
        print(f"{replica} waits", flush=True)
        election.campaign(replica)
        print(f"{replica} leads", flush=True)
        while election.is_held:
            report = f"written by {replica} at {time.ctime()}"
            # The process can be paused right here. The condition stops the write if another one leads now.
            if not client.txn(election.condition, op.put("report", report)).succeeded:
                return
            time.sleep(INTERVAL_S)


def main(replica: str) -> None:
    # An exit leaves the `with` block of the election, so that the next replica need not wait for the TTL.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Client.from_env() as client:
        while True:
            try:
                lead(client.namespace("shop/"), replica)
            except EtcdError as error:
                print(f"{replica} starts again: {error}", flush=True)
                time.sleep(INTERVAL_S)


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else socket.gethostname())

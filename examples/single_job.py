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
lazy from threading import Event

from etcdpy.client import Client, Leadership

TTL_S = 5  # how long the job pauses after its replica has died
INTERVAL_S = 1


def main(replica: str) -> None:
    client = Client.from_env().namespace("shop/")

    def write_reports(election: Leadership, stop: Event) -> None:
        print(f"{replica} leads", flush=True)
        while not stop.is_set():
            # The process can be paused right here. The cluster refuses the write if another one leads now.
            election.client.put("report", f"written by {replica} at {time.ctime()}")
            stop.wait(INTERVAL_S)

    # An exit leaves the `with` block, so that the next replica need not wait for the TTL.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with client, client.while_leader("report-leader", write_reports, value=replica, ttl=TTL_S) as job:
        job.wait()


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else socket.gethostname())

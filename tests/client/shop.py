"""Three replicas of `examples/fastapi_service.py` on three members, and a check that none fails in silence.

An editor keeps changing the greeting, and reads what the cluster has. A part of a replica is current while
these reads confirm it: the greeting that it serves, its registration, and its place in the election. A part
is silent while it is not current and `/status` has no problem of that part.

Silence is counted in ticks instead of on the clock. A tick passes when both this process and a thread of the
replica have slept for `TICK_S`, so a stall of the machine or of one process counts once. That thread does not
need the replica's event loop, so the ticks go on if the client hangs.
Ticks also stop while the editor's reads stall, because a replica may then be current without proof.
They go on while the test itself has taken the quorum away.
"""

import contextlib
import importlib.util
import itertools
import json
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from etcdpy.client import EtcdError, prefix
from etcdpy.testing.ports import free_ports
from tests.client.faults import ROOT
from tests.client.shop_replica import TICK_S
from tests.support.programs import clean_environment
from tests.support.relay import Relay
from tests.support.waiting import eventually

SILENCE_S_MAX = 15
READ_TICKS_MAX = 8  # a read of the editor that takes longer has stalled
WAIT_S_MAX = 180
QUOTA_BYTES = 8 << 20
SETTINGS = "shop/settings.yaml"
# For each part, the words by which its problems are recognized.
PARTS = {
    "settings": ("settings.yaml",),
    "registration": ("web/", "lease"),
    "campaign": ("reporter", "lease"),
}


def find_missing_library():
    missing = [name for name in ("fastapi", "httpx2") if not importlib.util.find_spec(name)]
    return f"{missing[0]} is not installed: pip install -r tests/client/requirements.txt" if missing else ""


class Replica:
    """One process of the service, with its own link to each member.

    Attributes:
        served: its last response, from `shop_replica`.
        longest_silence_s: for each part.
    """

    def __init__(self, address, relays, directory):
        self.address = address
        self.relays = relays
        self.served = None
        self.longest_silence_s = dict.fromkeys(PARTS, 0.0)
        self.log_path = directory / f"{address}.log"
        self._output_path = directory / f"{address}.out"
        self._ticks = 0
        self._good_at = dict.fromkeys(PARTS, 0)
        self._stored_at = {}  # the last tick at which each greeting was in the cluster

    def start(self, stack, password_path, arguments):
        variables = {
            "ETCDCTL_ENDPOINTS": ",".join(relay.endpoint for relay in self.relays),
            "ETCDCTL_USER": "shop",
            "SHOP_PASSWORD_FILE": str(password_path),
            "SHOP_ADDRESS": self.address,
        }
        command = [sys.executable, "-m", "tests.client.shop_replica", *arguments]
        with self._output_path.open("wb") as output, self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                command, cwd=ROOT, env=clean_environment() | variables, stdout=output, stderr=log
            )
        stack.callback(lambda: print(self.address, self.log_path.read_text(), sep=":\n"))  # noqa: T201
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        self._output = stack.enter_context(self._output_path.open())
        self._unread = ""

    def delay_links(self, seconds):
        """Delay all bytes from now on. None refuses connections."""
        for relay in self.relays:
            relay.delay_s = lambda _: seconds
            relay.end_refused()

    def reports(self, part):
        problems = self.served["problems"] if self.served else []
        return any(word in problem["what"] for problem in problems for word in PARTS[part])

    def open_in_log(self):
        """Return the parts for which the log has a problem, but not its end."""
        last = dict(
            re.findall(r"^((?:the|lease|stopping) [^:]+): (.*)", self.log_path.read_text(), re.MULTILINE)
        )
        return [part for part, text in last.items() if text not in ("works again", "no longer in use")]

    def confirm(self, greeting, registered, candidates):
        """Record what a linearizable read has found."""
        self._stored_at[greeting] = self._ticks
        for part, addresses in (("registration", registered), ("campaign", candidates)):
            if self.address in addresses:
                self._good_at[part] = self._ticks

    def check(self, *, is_tick):
        """Read the new lines, and fail if a part has been silent for too long."""
        assert self.process.poll() is None, f"{self.address} has ended:\n{self.log_path.read_text()}"
        *lines, self._unread = (self._unread + self._output.read()).split("\n")
        self._ticks += is_tick and bool(lines)
        for response in filter(None, map(json.loads, lines)):
            self.served = response
            stored_at = self._stored_at.get(response["greeting"], 0)
            self._good_at["settings"] = max(self._good_at["settings"], stored_at)
            self._good_at.update(dict.fromkeys(filter(self.reports, PARTS), self._ticks))
        for part in PARTS:
            silence_s = (self._ticks - self._good_at[part]) * TICK_S
            self.longest_silence_s[part] = max(self.longest_silence_s[part], silence_s)
            assert silence_s <= SILENCE_S_MAX, f"{self.address} is silent about its {part}: {self.served}"


class Shop:
    """The cluster, the replicas, the editor and the check. A context manager.

    Attributes:
        root: a client of the test itself, which does not use the relays.
        editing: the editor changes nothing while another thread holds this lock.
        has_quorum: False while a mishap has stopped most members.
        registered: the addresses that the editor has last read.
        candidates: likewise those in the election, beginning with its leader.
    """

    def __init__(self, servers, *replica_arguments):
        self.editing = threading.Lock()
        self.has_quorum = True
        self.registered = []
        self.candidates = []
        self._servers = servers
        self._replica_arguments = replica_arguments
        self._numbers = itertools.count()
        self._ticks_since_read = 0
        self._stop = threading.Event()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            flags = [
                f"--quota-backend-bytes={QUOTA_BYTES}",
                "--heartbeat-interval=100",
                "--election-timeout=1000",
            ]
            self.cluster = stack.enter_context(self._servers.cluster(3, *flags, "--bcrypt-cost=4"))
            self._enable_login()
            self.root = stack.enter_context(self.cluster.client(user="root", password="root", timeout=30))
            self._write_settings()
            self.replicas = [self._start_replica(stack, number) for number in range(3)]
            pool = stack.enter_context(ThreadPoolExecutor())
            stack.callback(self._stop.set)
            self._jobs = [pool.submit(self._repeat, step) for step in (self._edit, self._check)]
            self.wait_until_well()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.close()

    def mount_password(self, password):
        """Replace the password's file as Kubernetes replaces that of a Secret: through a symbolic link."""
        folder = self.cluster.directory
        (folder / password).write_text(password)
        (folder / "link").symlink_to(password)
        (folder / "link").replace(folder / "password")

    def wait_for(self, condition):
        """Wait for a condition, but raise a failure of the check at once."""
        try:
            eventually(lambda: any(job.done() for job in self._jobs) or condition(), WAIT_S_MAX)
        except AssertionError as error:
            error.add_note("\n".join(f"{replica.address}: {replica.served}" for replica in self.replicas))
            raise
        for job in self._jobs:
            if job.done():
                job.result()

    def wait_for_new_greeting(self, replicas):
        number = next(self._numbers)
        self.wait_for(lambda: all(int(replica.served["greeting"]) > number for replica in replicas))

    def wait_until_well(self):
        """Wait until all replicas are current and registered, have no problem, and exactly one leads."""
        self.wait_for_new_greeting(self.replicas)
        revision = self.root.get(SETTINGS).header.revision
        addresses = [replica.address for replica in self.replicas]

        def is_well():
            leaders = [replica.address for replica in self.replicas if replica.served["leads"]]
            if any(replica.served["problems"] for replica in self.replicas) or leaders != self.candidates[:1]:
                return False
            report = self.root.get("shop/report").kv
            is_reporting = report.mod_revision > revision and report.value.decode().split()[:1] == leaders
            return is_reporting and self.registered == sorted(self.candidates) == addresses

        self.wait_for(is_well)
        eventually(
            lambda: not [part for replica in self.replicas for part in replica.open_in_log()], WAIT_S_MAX
        )

    def _enable_login(self):
        with self.cluster.client(timeout=30) as client:
            for name in ("root", "shop"):
                client.role_add(name)
                client.user_add(name, name)
                client.user_grant_role(name, name)
            client.role_grant_permission("shop", "readwrite", prefix("shop/"))
            client.auth_enable()
        self.mount_password("shop")

    def _start_replica(self, stack, number):
        members = self.cluster.members[number:] + self.cluster.members[:number]
        relays = [stack.enter_context(Relay(*free_ports(1), member.client_port)) for member in members]
        replica = Replica(f"replica{number}", relays, self.cluster.directory)
        replica.start(stack, self.cluster.directory / "password", self._replica_arguments)
        return replica

    def _repeat(self, step):
        while not self._stop.wait(TICK_S):
            step()

    def _check(self):
        self._ticks_since_read += 1
        for replica in self.replicas:
            replica.check(is_tick=self._ticks_since_read <= READ_TICKS_MAX or not self.has_quorum)

    def _write_settings(self, timeout=30):
        greeting = str(next(self._numbers))
        self.root.within(timeout).put(SETTINGS, json.dumps({"greeting": greeting, "report_seconds": 0.5}))

    def _edit(self):
        if self.editing.acquire(blocking=False):
            with contextlib.suppress(EtcdError):
                self._write_settings(timeout=5)
            self.editing.release()
        with contextlib.suppress(EtcdError):
            found = self.root.within(5).get(prefix("shop/"), sort_by="create")
            values = {kv.key.decode(): kv.value.decode() for kv in found}
            greeting = json.loads(values.get(SETTINGS, "{}")).get("greeting")
            self.registered = sorted(key.split("/")[2] for key in values if key.startswith("shop/web/"))
            self.candidates = [value for key, value in values.items() if key.startswith("shop/reporter/")]
            for replica in self.replicas:
                replica.confirm(greeting, self.registered, self.candidates)
            self._ticks_since_read = 0

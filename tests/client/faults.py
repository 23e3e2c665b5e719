"""Runs client processes on three members while members, connections and the clients themselves fail.

    with WorkerStage(servers, seed) as stage:
        stage.start_client("tests.client.some_worker", "argument")
        stage.run_faults(FAULTS, wait_for_progress)
        stage.stop_clients()
        check(stage.history())

A client is a module that gets the endpoints, joined by commas, as its first argument. It ends with status 0
after its standard input is closed. What it prints is collected, so it should flush each line.
"""

import contextlib
import itertools
import random
import subprocess
import sys
import threading
import time
from pathlib import Path
from signal import SIGCONT, SIGSTOP

from etcdpy.client import CompactedError, prefix
from etcdpy.testing.ports import free_ports
from tests.client.intermediaries import DELAY_S
from tests.support.programs import clean_environment
from tests.support.relay import Relay
from tests.support.waiting import eventually

ROOT = Path(__file__).resolve().parents[2]
FAULTS = ("kill_leader", "freeze_member", "cut_connections", "compact", "kill_client", "pause_client")
# For the leases and the calls of clients. A freeze or a pause lasts longer than both.
TTL_S, CALL_TIMEOUT_S = 3, 2.0
OUTAGE_S = TTL_S + 1.5
CUT_S = 0.5
WAIT_S_MAX = 90.0


class WorkerStage:
    """Three members, client processes that reach them through relays, and a record of all changes.

    Attributes:
        client: a client of the test itself, which does not use the relays.
        events: every change of the store so far, in order.
    """

    def __init__(self, servers, seed=1):
        self.events = []
        self._servers = servers
        self._rng = random.Random(seed)
        self._commands, self._processes, self._outputs = [], [], []
        self._numbers = itertools.count()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self._stack = stack
            self.cluster = stack.enter_context(self._servers.cluster(3))
            self._relays = [
                stack.enter_context(Relay(port, member.client_port))
                for port, member in zip(free_ports(3), self.cluster.members, strict=True)
            ]
            self._restore_connections()
            self.client = stack.enter_context(self.cluster.client(timeout=30))
            self._watch = self.client.watch(prefix(""), start_revision=1)
            recorder = threading.Thread(target=lambda: self.events.extend(self._watch), daemon=True)
            recorder.start()
            stack.callback(recorder.join)
            stack.callback(self._watch.close)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.close()

    # Clients.

    def start_client(self, module, *arguments):
        """Start a client process. Each prefers another member, and is started again after a kill."""
        relays = self._relays[len(self._commands) % 3 :] + self._relays[: len(self._commands) % 3]
        endpoints = ",".join(f"127.0.0.1:{relay.port}" for relay in relays)
        self._commands.append([sys.executable, "-m", module, endpoints, *arguments])
        self._processes.append(self._launch(self._commands[-1]))

    def stop_clients(self, seconds=WAIT_S_MAX):
        """Close the standard input of all clients, and require that they end without an error."""
        for process in self._processes:
            process.stdin.close()
        eventually(lambda: None not in [process.poll() for process in self._processes], seconds)
        assert [process.returncode for process in self._processes] == [0] * len(self._processes)

    def printed(self):
        """Return the complete lines that clients have printed, also those that were killed."""
        return [line for path in self._outputs for line in path.read_text().split("\n")[:-1]]

    def _launch(self, command):
        self._outputs.append(self.cluster.directory / f"client-{next(self._numbers)}.out")
        with self._outputs[-1].open("wb") as output:
            process = subprocess.Popen(
                command, cwd=ROOT, env=clean_environment(), stdin=subprocess.PIPE, stdout=output
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    # The store.

    def history(self):
        """Return all changes of the store up to now."""
        eventually(lambda: self.client.put("faults/mark", ""), WAIT_S_MAX)
        revision = self.client.get("faults/mark").kv.mod_revision
        eventually(lambda: self.events[-1].revision >= revision, WAIT_S_MAX)
        return [event for event in list(self.events) if event.revision <= revision]

    # Faults. Each is over when its method returns.

    def run_faults(self, names, wait_for_progress):
        """Cause these faults in a random order. Call `wait_for_progress` before each and after the last."""
        for name in self._rng.sample(names, len(names)):
            wait_for_progress()
            getattr(self, name)()
        wait_for_progress()
        assert [process.poll() for process in self._processes] == [None] * len(self._processes)

    def kill_leader(self):
        leader = self.cluster.leader()
        self.cluster.kill(leader)
        self.cluster.leader()
        self.cluster.start_member(leader)

    def freeze_member(self):
        member = self._rng.choice(self.cluster.members)
        self.cluster.pause(member)
        try:
            time.sleep(OUTAGE_S)
        finally:
            self.cluster.resume(member)

    def cut_connections(self, *, compact=False):
        """End each connection at its next request or response, which is lost."""
        for relay in self._relays:
            relay.delay_s = lambda _: None
        time.sleep(CUT_S)
        if compact:
            self._compact_recorded()
        self._restore_connections()

    def _restore_connections(self):
        for relay in self._relays:
            relay.delay_s = lambda _: DELAY_S

    def compact(self):
        """Compact while the clients are cut off, so that their watches cannot continue."""
        self.cut_connections(compact=True)

    def kill_client(self):
        number = self._rng.randrange(len(self._processes))
        assert self._processes[number].poll() is None, "a client has ended by itself"
        self._processes[number].kill()
        self._processes[number] = self._launch(self._commands[number])

    def pause_client(self):
        process = self._rng.choice(self._processes)
        process.send_signal(SIGSTOP)
        try:
            time.sleep(OUTAGE_S)
        finally:
            process.send_signal(SIGCONT)

    def _compact_recorded(self):
        revision = self.history()[-1].revision

        def is_compacted():
            with contextlib.suppress(CompactedError):
                self.client.compact(revision)
            return True

        eventually(is_compacted, WAIT_S_MAX)

"""Finds out whether the controller manager is running, by observing its Lease.

No order of writes is safe while it runs: the garbage collector remembers deleted uids, a StatefulSet creates
empty PVCs, and a volume without its claim is reclaimed.

The times in the Lease come from another machine's clock, so only a write that we see counts as a renewal.
"""

import sys
import time
from typing import Final

from etcdpy.commands.ctl.changes.steps import has_terminal, is_confirmed
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.tools.kube.kinds import LEASES
from etcdpy.tools.kube.layout import Place
from etcdpy.tools.kube.objects import read_object
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.kube.live import Registry

LEASE: Final = Place(LEASES, "kube-system", "kube-controller-manager")
DEFAULT_LEASE_S: Final = 15
LEASE_S_MAX: Final = 600
# The manager counts as stopped after this many lease durations without a renewal. That is more than one,
# because a standby on another node may take over late. With the default duration of 15 s, it polls every 2 to
# 4.4 s, and can be that late both in seeing the last renewal and in taking over.
QUIET_DURATIONS: Final = 1.6
POLL_S: Final = 0.2
START_COMMAND: Final = "mv /etc/kubernetes/kube-controller-manager.yaml /etc/kubernetes/manifests/"
HOW_TO_STOP: Final = (
    "Stop it on each control plane node; the API server and all workloads keep running. With kubeadm:\n"
    "  mv /etc/kubernetes/manifests/kube-controller-manager.yaml /etc/kubernetes/"
)


class ControllerManager:
    """Observes the Lease from its construction on. All methods raise EtcdError."""

    def __init__(self, registry: Registry[CommandClient]) -> None:
        self._registry = registry
        self._pair = registry.read_pair(LEASE)
        self._quiet_since = time.monotonic()

    def was_renewed(self) -> bool:
        """Return whether the Lease has been written since it was last read."""
        previous, self._pair = self._pair, self._registry.read_pair(LEASE)
        if self._pair == previous:
            return False
        self._quiet_since = time.monotonic()
        return True

    def is_running(self) -> bool:
        """Wait for a renewal, or until none can be expected. Without a Lease, return False."""
        self.was_renewed()  # a renewal before this call only restarts the wait
        if (left_s := self._quiet_until() - time.monotonic()) > 0:
            _say(f"Checking for up to {left_s:.0f} s that no controller manager renews its Lease.")
        return self._wait_for_renewal()

    def require_stopped(self, advice: str) -> None:
        """Wait until the manager has stopped. Without a terminal, raise CommandError with `advice`."""
        if self.is_running():
            holder = printable(self._detail("holder")) or "it"
            text = f"controller manager is running: {holder} renews its Lease. {HOW_TO_STOP}"
            if not has_terminal():
                raise CommandError(f"the {text}\n{advice}")
            _say(f"The {text}\nWaiting until its Lease has expired. Ctrl-C cancels.")
            while self._wait_for_renewal():
                pass
        if self._pair is None and not self._registry.client.options.is_set("controller-manager-stopped"):
            text = f"controller manager has no Lease, so nothing shows whether it is running. {HOW_TO_STOP}"
            if not has_terminal():
                raise CommandError(f"the {text}\nThen pass --controller-manager-stopped")
            if not is_confirmed(f"The {text}\nIs it stopped on each node?"):
                raise CommandError("the answer was not yes")

    def _wait_for_renewal(self) -> bool:
        while True:
            # Take the time first, so that a slow read does not count as silence.
            is_over = time.monotonic() >= self._quiet_until()
            if self.was_renewed():
                return True
            if is_over:
                return False
            time.sleep(POLL_S)

    def _quiet_until(self) -> float:
        if self._pair is None:
            return self._quiet_since
        # A released Lease has no holder and lasts 1 s. Ignore that, as a standby needs longer to take over.
        text = self._detail("seconds") if self._detail("holder") else ""
        seconds = min(float(text), LEASE_S_MAX) if text.isdecimal() else DEFAULT_LEASE_S
        return self._quiet_since + QUIET_DURATIONS * seconds

    def _detail(self, name: str) -> str:
        return "" if self._pair is None else read_object(LEASE, self._pair).detail(name)


def _say(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()

"""Keeps `rollback` from silently restoring objects that Kubernetes deletes again."""

from collections import Counter
from contextlib import suppress

from etcdpy.client.errors import PermissionDenied
from etcdpy.commands.ctl.kube.controllers import HOW_TO_STOP, ControllerManager
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.changes.plan import Plan, WriteKind
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.kube.live import Registry
from etcdpy.tools.kube.objects import recognize
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.kube.layout import Layout


class EndangeredObjects:
    """The objects that a plan would create with owners or with a deletion mark."""

    def __init__(self, client: CommandClient, plan: Plan) -> None:
        self._client = client
        self._counts: Counter[str] = Counter()
        self._layouts: set[Layout] = set()
        for change in plan.pending():
            if change.action is not WriteKind.CREATE:
                continue
            if (found := recognize(KeyValue(key=change.key, value=change.value))) is None:
                continue
            layout, subject = found
            if subject.is_terminating or subject.owners:
                self._counts["terminating" if subject.is_terminating else "with owners"] += 1
                self._layouts.add(layout)
            elif subject.encryption_key:
                self._counts["encrypted, which hides owners"] += 1
            elif subject.read_error:
                self._counts["unreadable, which hides owners"] += 1
                self._layouts.add(layout)

    def find_problem(self) -> Problem | None:
        if not self._counts:
            return None
        counts = "; ".join(f"{count:,} {text}" for text, count in self._counts.items())
        return Problem(
            "kubernetes",
            f"this creates Kubernetes objects ({counts}). The controller manager deletes terminating objects "
            "again, and those whose owner it has seen deleted. Stop it first, and prefer "
            "`etcdpyctl kube undelete`, which restores the state before a deletion began",
        )

    def find_running_manager(self) -> Problem | None:
        """Return the problem of a controller manager that is known to run. Raises EtcdError."""
        for layout in self._layouts:
            with suppress(PermissionDenied):
                if ControllerManager(Registry(self._client, layout)).is_running():
                    return Problem(
                        "kubernetes",
                        "the controller manager is running, and can delete the restored objects again. "
                        f"{HOW_TO_STOP}\nThen use `etcdpyctl kube undelete`, or run this command again",
                    )
        return None

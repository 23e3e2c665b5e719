"""The replicated state of a member: everything that entries change and that snapshots contain."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.auth import AuthStore
    from etcdpy.backend import Backend
    from etcdpy.cluster.membership import Membership
    from etcdpy.lease import Lessor
    from etcdpy.mvcc import Store
    from etcdpy.mvcc.watch import WatchHub
    from etcdpy.server.apply.alarms import Alarms
    from etcdpy.server.apply.applier import Applier
    from etcdpy.server.apply.permissions import PermissionChecks
    from etcdpy.server.apply.quota import Quota
    from etcdpy.server.extension import Extension


@dataclass(slots=True)
class State:
    """All stores that share one backend. A received snapshot replaces them together."""

    backend: Backend
    store: Store
    hub: WatchHub
    lessor: Lessor
    alarms: Alarms
    membership: Membership
    quota: Quota
    applier: Applier
    extension: Extension
    auth: AuthStore
    permissions: PermissionChecks

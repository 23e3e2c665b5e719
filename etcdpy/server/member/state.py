"""The replicated state of a member: everything that entries change and that snapshots contain."""

from dataclasses import dataclass

from etcdpy.server.apply.alarms import Alarms
from etcdpy.server.apply.applier import Applier
from etcdpy.server.apply.permissions import PermissionChecks
from etcdpy.server.apply.quota import Quota
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.interfaces.extension import Extension
from etcdpy.state.auth import AuthStore
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.storage.backend import Backend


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
    damage: Damage

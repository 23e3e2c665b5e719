"""Client library for etcd 3.4 and later: `Client` for threads, `AsyncClient` for asyncio.

`docs/program/client.md` is the manual. A method builds a protobuf request, `transport.caller` sends it with
failover and retries, and `results` converts the response.

    client                  the two clients, assembled from API groups whose base class is in `base`
    kv, auth, cluster       the methods of the KV, Auth, Cluster and Maintenance services
    op, compare, keys       build requests, transaction conditions and key ranges
    paging, key_reads       read large ranges in pages; read many single keys in batches
    catching_up             the linearizable read before a snapshot
    lease, lease_stream     leases; their background renewal, and the rule for when a lease is held
    renewal_stream          single renewals, which share a stream if many run at once
    watch/                  watches that resume at another member
    view/, view_calls       local mappings that follow a key range; the methods that open them
    recipes/                locks, elections, semaphores, work queues, discovery and `transact`
    transport/              endpoints, retries, tokens, TLS and forks
    results, errors, rpcs   result types; exceptions; the table of RPCs and which are safe to retry
    settings, environment   connection settings; reading them from `ETCDCTL_*` (rules in `etcdctl_settings`)
    namespace, arguments    a key prefix for all requests; validation of timeouts and TTLs
    sync_async              turns one coroutine into a blocking and an awaitable method

Invariants:

- Each operation is written once, as a coroutine that awaits only its transport, and serves both clients.
- A write that may have taken effect is sent again only if its conditions make that harmless. Otherwise the
  call raises an error with `maybe_applied` set.
- A watch never loses or repeats an event. A lease or lock never counts as held once it has expired.
- Nothing here imports the server, its configuration or its logging.

Names are imported on first use (PEP 562), so a program such as `etcdpyctl` loads only the parts that it
needs. Type checkers read the import statements below; at run time, `_NAMES` is used instead.

Start with `sync_async.py`, then `transport/caller.py`.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.client import compare as compare
    from etcdpy.client import op as op
    from etcdpy.client.auth import AuthStatus as AuthStatus
    from etcdpy.client.auth import Permission as Permission
    from etcdpy.client.client import AsyncClient as AsyncClient
    from etcdpy.client.client import Client as Client
    from etcdpy.client.cluster import Alarm as Alarm
    from etcdpy.client.cluster import HashKv as HashKv
    from etcdpy.client.cluster import Member as Member
    from etcdpy.client.cluster import Status as Status
    from etcdpy.client.errors import AuthFailed as AuthFailed
    from etcdpy.client.errors import Cancelled as Cancelled
    from etcdpy.client.errors import Closed as Closed
    from etcdpy.client.errors import CompactedError as CompactedError
    from etcdpy.client.errors import Conflict as Conflict
    from etcdpy.client.errors import DataLoss as DataLoss
    from etcdpy.client.errors import DeadlineExceeded as DeadlineExceeded
    from etcdpy.client.errors import EtcdError as EtcdError
    from etcdpy.client.errors import FailedPrecondition as FailedPrecondition
    from etcdpy.client.errors import ForkError as ForkError
    from etcdpy.client.errors import FutureRevision as FutureRevision
    from etcdpy.client.errors import InvalidArgument as InvalidArgument
    from etcdpy.client.errors import InvalidValue as InvalidValue
    from etcdpy.client.errors import LeaseExists as LeaseExists
    from etcdpy.client.errors import LeaseNotFound as LeaseNotFound
    from etcdpy.client.errors import NoLeader as NoLeader
    from etcdpy.client.errors import NoSpace as NoSpace
    from etcdpy.client.errors import NotFound as NotFound
    from etcdpy.client.errors import NotHeld as NotHeld
    from etcdpy.client.errors import NotSent as NotSent
    from etcdpy.client.errors import OutOfRange as OutOfRange
    from etcdpy.client.errors import PermissionDenied as PermissionDenied
    from etcdpy.client.errors import ResourceExhausted as ResourceExhausted
    from etcdpy.client.errors import Unauthenticated as Unauthenticated
    from etcdpy.client.errors import Unavailable as Unavailable
    from etcdpy.client.errors import Unimplemented as Unimplemented
    from etcdpy.client.errors import WatchEnded as WatchEnded
    from etcdpy.client.keys import KeyRange as KeyRange
    from etcdpy.client.keys import between as between
    from etcdpy.client.keys import from_key as from_key
    from etcdpy.client.keys import prefix as prefix
    from etcdpy.client.lease import AsyncLease as AsyncLease
    from etcdpy.client.lease import Lease as Lease
    from etcdpy.client.lease import TimeToLive as TimeToLive
    from etcdpy.client.recipes.discovery import AsyncRegistration as AsyncRegistration
    from etcdpy.client.recipes.discovery import AsyncService as AsyncService
    from etcdpy.client.recipes.discovery import Instance as Instance
    from etcdpy.client.recipes.discovery import Registration as Registration
    from etcdpy.client.recipes.discovery import Service as Service
    from etcdpy.client.recipes.election import AsyncElection as AsyncElection
    from etcdpy.client.recipes.election import Election as Election
    from etcdpy.client.recipes.lock import AsyncLock as AsyncLock
    from etcdpy.client.recipes.lock import Lock as Lock
    from etcdpy.client.recipes.queue_item import AsyncQueueItem as AsyncQueueItem
    from etcdpy.client.recipes.queue_item import QueueItem as QueueItem
    from etcdpy.client.recipes.queue_retries import DeadLetter as DeadLetter
    from etcdpy.client.recipes.semaphore import AsyncSemaphore as AsyncSemaphore
    from etcdpy.client.recipes.semaphore import Semaphore as Semaphore
    from etcdpy.client.recipes.transaction import AsyncTransaction as AsyncTransaction
    from etcdpy.client.recipes.transaction import Transaction as Transaction
    from etcdpy.client.recipes.work_queue import AsyncWorkQueue as AsyncWorkQueue
    from etcdpy.client.recipes.work_queue import WorkQueue as WorkQueue
    from etcdpy.client.results import Batch as Batch
    from etcdpy.client.results import DeleteResult as DeleteResult
    from etcdpy.client.results import Event as Event
    from etcdpy.client.results import GetResult as GetResult
    from etcdpy.client.results import Header as Header
    from etcdpy.client.results import KeyValue as KeyValue
    from etcdpy.client.results import PutResult as PutResult
    from etcdpy.client.results import TxnResult as TxnResult
    from etcdpy.client.settings import BadEndpoint as BadEndpoint
    from etcdpy.client.settings import Settings as Settings
    from etcdpy.client.settings import Tls as Tls
    from etcdpy.client.transport.srv import srv_endpoints as srv_endpoints
    from etcdpy.client.view import AsyncView as AsyncView
    from etcdpy.client.view import View as View
    from etcdpy.client.view.changes import AsyncChanges as AsyncChanges
    from etcdpy.client.view.changes import Change as Change
    from etcdpy.client.view.changes import Changes as Changes
    from etcdpy.client.view.changes import ChangeSet as ChangeSet
    from etcdpy.client.view.snapshot import ViewSnapshot as ViewSnapshot
    from etcdpy.client.watch import AsyncWatch as AsyncWatch
    from etcdpy.client.watch import Watch as Watch

_NAMES: Final = {
    "auth": "AuthStatus Permission",
    "client": "AsyncClient Client",
    "cluster": "Alarm HashKv Member Status",
    "recipes.discovery": "AsyncRegistration AsyncService Instance Registration Service",
    "recipes.election": "AsyncElection Election",
    "errors": (
        "AuthFailed Cancelled Closed CompactedError Conflict DataLoss DeadlineExceeded EtcdError "
        "FailedPrecondition ForkError FutureRevision InvalidArgument InvalidValue LeaseExists LeaseNotFound "
        "NoLeader NoSpace NotFound NotHeld NotSent OutOfRange PermissionDenied ResourceExhausted "
        "Unauthenticated Unavailable Unimplemented WatchEnded"
    ),
    "keys": "KeyRange between from_key prefix",
    "lease": "AsyncLease Lease TimeToLive",
    "recipes.lock": "AsyncLock Lock",
    "recipes.queue_item": "AsyncQueueItem QueueItem",
    "recipes.queue_retries": "DeadLetter",
    "recipes.semaphore": "AsyncSemaphore Semaphore",
    "settings": "BadEndpoint Settings Tls",
    "transport.srv": "srv_endpoints",
    "recipes.transaction": "AsyncTransaction Transaction",
    "results": "Batch DeleteResult Event GetResult Header KeyValue PutResult TxnResult",
    "view": "AsyncView View",
    "view.changes": "AsyncChanges Change ChangeSet Changes",
    "view.snapshot": "ViewSnapshot",
    "watch": "AsyncWatch Watch",
    "recipes.work_queue": "AsyncWorkQueue WorkQueue",
}
# Submodules that are part of the public API.
_MODULES: Final = ("compare", "op")
_MODULE_OF: Final = {name: module for module, names in _NAMES.items() for name in names.split()}

if not TYPE_CHECKING:  # hide `__getattr__`, or type checkers would accept any name
    __all__ = [*_MODULES, *_MODULE_OF]

    def __getattr__(name: str) -> object:
        """Import a name on first use. Afterwards it is a normal attribute."""
        if name in _MODULES:
            return import_module(f"etcdpy.client.{name}")
        module = _MODULE_OF.get(name)
        if module is None:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = getattr(import_module(f"etcdpy.client.{module}"), name)
        setattr(sys.modules[__name__], name, found)
        return found

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

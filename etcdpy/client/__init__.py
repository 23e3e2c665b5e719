"""Client library for etcd 3.4 and later: `Client` for threads, `AsyncClient` for asyncio.

`docs/program/client.md` is the manual. A method builds a protobuf request, `transport.caller` sends it with
failover and retries, and `results` converts the response.

    client                  the two clients, assembled from API groups whose base class is in `base`
    kv, auth, cluster       the methods of the KV, Auth, Cluster and Maintenance services
    op, compare, keys       build requests, transaction conditions and key ranges
    paging                  reads large ranges in pages
    bulk, batch_limits      read and write many single keys in batches; the size of a batch
    catching_up             the linearizable read before a snapshot
    lease, lease_stream     leases; their background renewal, and the rule for when a lease is held
    renewal_stream          single renewals, which share a stream if many run at once
    problems                what is wrong in the background, for the log and for `problems()`
    watch/                  watches that resume at another member
    view/, view_calls       local mappings that follow a key range; the methods that open them
    recipes/                locks, elections, semaphores, work queues, discovery and `transact`
    transport/              endpoints, retries, tokens, TLS and forks
    results, errors, rpcs   result types; exceptions; the table of RPCs and which are safe to retry
    settings, environment   connection settings; reading them from `ETCDCTL_*` (rules in `etcdctl_settings`)
    contexts                the files of such variables in `~/.config/etcdpy`
    namespace, arguments    a key prefix for all requests; validation of timeouts and TTLs
    sync_async              turns one coroutine into a blocking and an awaitable method

Invariants:

- Each operation is written once, as a coroutine that awaits only its transport, and serves both clients.
- A write that may have taken effect is sent again only if its conditions make that harmless. Otherwise the
  call raises an error with `maybe_applied` set.
- A watch never loses or repeats an event. A lease or lock never counts as held once it has expired.
- Nothing here imports the server, its configuration or its logging.

The imports are lazy, so a program such as `etcdpyctl` loads only the parts that it needs.

Start with `sync_async.py`, then `transport/caller.py`.
"""

from typing import TYPE_CHECKING

lazy from etcdpy.client import compare as compare
lazy from etcdpy.client import op as op
lazy from etcdpy.client.auth import AuthStatus as AuthStatus
lazy from etcdpy.client.auth import Permission as Permission
lazy from etcdpy.client.client import AsyncClient as AsyncClient
lazy from etcdpy.client.client import AsyncLeadership as AsyncLeadership
lazy from etcdpy.client.client import Client as Client
lazy from etcdpy.client.client import Leadership as Leadership
lazy from etcdpy.client.cluster import Alarm as Alarm
lazy from etcdpy.client.cluster import HashKv as HashKv
lazy from etcdpy.client.cluster import Member as Member
lazy from etcdpy.client.cluster import Status as Status
lazy from etcdpy.client.errors import AuthFailed as AuthFailed
lazy from etcdpy.client.errors import BulkWriteError as BulkWriteError
lazy from etcdpy.client.errors import Cancelled as Cancelled
lazy from etcdpy.client.errors import Closed as Closed
lazy from etcdpy.client.errors import CompactedError as CompactedError
lazy from etcdpy.client.errors import Conflict as Conflict
lazy from etcdpy.client.errors import DataLoss as DataLoss
lazy from etcdpy.client.errors import DeadlineExceeded as DeadlineExceeded
lazy from etcdpy.client.errors import EtcdError as EtcdError
lazy from etcdpy.client.errors import FailedPrecondition as FailedPrecondition
lazy from etcdpy.client.errors import ForkError as ForkError
lazy from etcdpy.client.errors import FutureRevision as FutureRevision
lazy from etcdpy.client.errors import InvalidArgument as InvalidArgument
lazy from etcdpy.client.errors import InvalidValue as InvalidValue
lazy from etcdpy.client.errors import LeaseExists as LeaseExists
lazy from etcdpy.client.errors import LeaseNotFound as LeaseNotFound
lazy from etcdpy.client.errors import NoLeader as NoLeader
lazy from etcdpy.client.errors import NoSpace as NoSpace
lazy from etcdpy.client.errors import NotFound as NotFound
lazy from etcdpy.client.errors import NotHeld as NotHeld
lazy from etcdpy.client.errors import NotSent as NotSent
lazy from etcdpy.client.errors import OutOfRange as OutOfRange
lazy from etcdpy.client.errors import PermissionDenied as PermissionDenied
lazy from etcdpy.client.errors import ResourceExhausted as ResourceExhausted
lazy from etcdpy.client.errors import Unauthenticated as Unauthenticated
lazy from etcdpy.client.errors import Unavailable as Unavailable
lazy from etcdpy.client.errors import Unimplemented as Unimplemented
lazy from etcdpy.client.errors import WatchEnded as WatchEnded
lazy from etcdpy.client.keys import KeyRange as KeyRange
lazy from etcdpy.client.keys import between as between
lazy from etcdpy.client.keys import from_key as from_key
lazy from etcdpy.client.keys import prefix as prefix
lazy from etcdpy.client.lease import AsyncLease as AsyncLease
lazy from etcdpy.client.lease import Lease as Lease
lazy from etcdpy.client.lease import TimeToLive as TimeToLive
lazy from etcdpy.client.problems import Problem as Problem
lazy from etcdpy.client.recipes.discovery import AsyncRegistration as AsyncRegistration
lazy from etcdpy.client.recipes.discovery import AsyncService as AsyncService
lazy from etcdpy.client.recipes.discovery import Instance as Instance
lazy from etcdpy.client.recipes.discovery import Registration as Registration
lazy from etcdpy.client.recipes.discovery import Service as Service
lazy from etcdpy.client.recipes.election import AsyncElection as AsyncElection
lazy from etcdpy.client.recipes.election import Election as Election
lazy from etcdpy.client.recipes.leader_task import AsyncLeaderTask as AsyncLeaderTask
lazy from etcdpy.client.recipes.leader_task import LeaderTask as LeaderTask
lazy from etcdpy.client.recipes.lock import AsyncLock as AsyncLock
lazy from etcdpy.client.recipes.lock import Lock as Lock
lazy from etcdpy.client.recipes.queue_item import AsyncQueueItem as AsyncQueueItem
lazy from etcdpy.client.recipes.queue_item import QueueItem as QueueItem
lazy from etcdpy.client.recipes.queue_retries import DeadLetter as DeadLetter
lazy from etcdpy.client.recipes.semaphore import AsyncSemaphore as AsyncSemaphore
lazy from etcdpy.client.recipes.semaphore import Semaphore as Semaphore
lazy from etcdpy.client.recipes.transaction import AsyncTransaction as AsyncTransaction
lazy from etcdpy.client.recipes.transaction import Transaction as Transaction
lazy from etcdpy.client.recipes.work_queue import AsyncWorkQueue as AsyncWorkQueue
lazy from etcdpy.client.recipes.work_queue import WorkQueue as WorkQueue
lazy from etcdpy.client.results import Batch as Batch
lazy from etcdpy.client.results import BulkResult as BulkResult
lazy from etcdpy.client.results import DeleteResult as DeleteResult
lazy from etcdpy.client.results import Event as Event
lazy from etcdpy.client.results import GetResult as GetResult
lazy from etcdpy.client.results import Header as Header
lazy from etcdpy.client.results import KeyValue as KeyValue
lazy from etcdpy.client.results import PutResult as PutResult
lazy from etcdpy.client.results import TxnResult as TxnResult
lazy from etcdpy.client.settings import BadEndpoint as BadEndpoint
lazy from etcdpy.client.settings import Settings as Settings
lazy from etcdpy.client.settings import Tls as Tls
lazy from etcdpy.client.transport.srv import srv_endpoints as srv_endpoints
lazy from etcdpy.client.view import AsyncView as AsyncView
lazy from etcdpy.client.view import View as View
lazy from etcdpy.client.view.changes import AsyncChanges as AsyncChanges
lazy from etcdpy.client.view.changes import Change as Change
lazy from etcdpy.client.view.changes import Changes as Changes
lazy from etcdpy.client.view.changes import ChangeSet as ChangeSet
lazy from etcdpy.client.view.config import AsyncConfig as AsyncConfig
lazy from etcdpy.client.view.config import Config as Config
lazy from etcdpy.client.view.snapshot import ViewSnapshot as ViewSnapshot
lazy from etcdpy.client.watch import AsyncWatch as AsyncWatch
lazy from etcdpy.client.watch import Watch as Watch

if not TYPE_CHECKING:  # type checkers read the names above, but no computed list
    __all__ = [name for name in dir() if name[0].isalpha() and name != "TYPE_CHECKING"]

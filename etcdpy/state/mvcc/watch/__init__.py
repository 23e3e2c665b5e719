"""Watches: delivering the store's events to watchers, and tracking the revision that each has reached.

A *synced* watcher gets new events as they are applied. An *unsynced* one lags, and reads its events from the
store. A *victim* is a watcher whose sink (its stream) has refused a response. Queuing its events could take
unlimited memory, so it stores only the revision at which it stopped.

One revision can have a million events or thousands of watchers, so every call does a bounded amount of work.
A revision with too many events is *deferred* (`put_off`): its watchers become unsynced.

Read `hub` first.

    hub         finding the watchers of new events, and the entry point to the rest
    watcher     a watcher's states and their transitions, which `states` performs on `sets`
    index       finding the watchers of a key; `interval_tree` has the ranges
    events      encoding an event once for all watchers
    outbox      sending new events and progress responses to synced watchers, in steps
    backlog     when revisions may share a response
    cohorts     the unsynced watchers, grouped so that they share passes
    catch_up    running the passes that serve unsynced watchers; `turns` decides who is next
    history     one pass over past events
"""

from etcdpy.state.mvcc.watch.hub import NO_DELETE, NO_PUT, WatchHub
from etcdpy.state.mvcc.watch.watcher import EmptyWatchRange, WatchConnection, Watcher

__all__ = ["WatchHub", "Watcher", "WatchConnection", "EmptyWatchRange", "NO_PUT", "NO_DELETE"]

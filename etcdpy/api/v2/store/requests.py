"""Applies v2 requests from the raft log to the v2 store."""

lazy from etcdpy.api.v2.store.events import V2Event
lazy from etcdpy.api.v2.store.store import V2Store
lazy from etcdpy.proto.etcdserver_pb2 import Request

# The directory of the clients' keys.
KEYS_ROOT = "/1"


def apply_request(store: V2Store, request: Request) -> V2Event | None:
    """Apply a request and return its event. SYNC deletes expired keys and returns None.

    Raises:
        V2Error, StoreFault: the request is rejected, identically on every member. The store is unchanged.
    """
    match request.Method:
        case "POST":
            return store.create(
                request.Path, request.Val, is_dir=request.Dir, unique=True, expire_ns=request.Expiration
            )
        case "PUT":
            return _put(store, request)
        case "DELETE":
            if request.PrevIndex or request.PrevValue:
                return store.compare_and_delete(request.Path, request.PrevValue, request.PrevIndex)
            return store.delete(request.Path, is_dir=request.Dir, recursive=request.Recursive)
        case "QGET":
            return store.get(request.Path, recursive=request.Recursive, is_sorted=request.Sorted)
        case "SYNC":
            store.delete_expired(request.Time)
            return None
        case _:
            return None


def _put(store: V2Store, request: Request) -> V2Event:
    path = request.Path
    value = request.Val
    expire_ns = request.Expiration
    refresh = request.Refresh
    is_compared = bool(request.PrevIndex or request.PrevValue)
    if request.HasField("PrevExist") and not request.PrevExist:
        return store.create(path, value, is_dir=request.Dir, expire_ns=expire_ns)
    if is_compared:
        return store.compare_and_swap(
            path, request.PrevValue, request.PrevIndex, value, expire_ns=expire_ns, refresh=refresh
        )
    if request.HasField("PrevExist"):
        return store.update(path, value, expire_ns=expire_ns, refresh=refresh)
    return store.set(path, value, is_dir=request.Dir, expire_ns=expire_ns, refresh=refresh)

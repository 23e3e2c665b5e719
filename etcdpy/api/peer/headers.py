"""HTTP headers of requests between members, and the checks of the sender's version and ids."""

import re
from collections.abc import Mapping

from etcdpy.api.peer.errors import Refused
from etcdpy.proto.version import ETCD_VERSION, MIN_CLUSTER_VERSION
from etcdpy.server.member.history_id import NO_HISTORY_ID
from etcdpy.server.member.origin import UNKNOWN_LINEAGE, Lineage

# Header names are in lower case, which is how `etcdpy.net.http1` delivers them.
SERVER_FROM = "x-server-from"
SERVER_VERSION = "x-server-version"
MIN_VERSION = "x-min-cluster-version"
CLUSTER_ID = "x-etcd-cluster-id"
PEER_URLS = "x-peerurls"
RAFT_TO = "x-raft-to"
# In snapshot requests: the page where the database's sorted records start, in hexadecimal. It lets the
# receiver convert them on arrival. Members of etcd ignore it.
RECORDS_PAGE = "x-etcdpy-records-page"
# Header with the sender's history id in hexadecimal, if it has one (see `server.member.history_id`).
HISTORY_ID = "x-etcdpy-history-id"
# Header with the sender's origin in hexadecimal: a digest of the data that it was restored from (see
# `server.member.origin`). `STRICT` follows if the sender refuses data of another origin, or of none.
ORIGIN = "x-etcdpy-origin"
STRICT = ";strict"
# Marks the responses of a recovered cluster, and lists the cluster ids that it replaces, in hexadecimal.
REPLACES = "x-etcdpy-replaces"
HISTORY_ID_MISMATCH = "history ID mismatch"

# The version that etcd assumes if the header is missing. It is too old, so such a peer is refused.
_VERSION_DEFAULT = "2.0.0"
_VERSION = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:[-+].*)?$")

# Members send Raft messages over two long-lived HTTP streams, `message` and `msgapp`. This is the first etcd
# release that supports both.
OLDEST_STREAM_VERSION = (2, 1)


def major_minor(version: str) -> tuple[int, int] | None:
    """Return (major, minor) of `MAJOR.MINOR.PATCH[-pre]`, or None for any other text."""
    match = _VERSION.match(version)
    return (int(match[1]), int(match[2])) if match else None


def check_request(headers: Mapping[str, str], cluster_id: int) -> None:
    """Check the sender's version and cluster id. Every `/raft` request has to pass this check first.

    Raises:
        Refused: a check failed (status 412, with etcd's error text).
    """
    sender = major_minor(headers.get(SERVER_VERSION, _VERSION_DEFAULT))
    sender_minimum = major_minor(headers.get(MIN_VERSION, _VERSION_DEFAULT))
    local = major_minor(ETCD_VERSION)
    minimum = major_minor(MIN_CLUSTER_VERSION)
    assert local is not None, ETCD_VERSION
    assert minimum is not None, MIN_CLUSTER_VERSION
    if sender is None or sender_minimum is None or sender < minimum or sender_minimum > local:
        raise Refused(412, "incompatible version")
    check_cluster(headers, cluster_id)


def check_cluster(headers: Mapping[str, str], cluster_id: int) -> None:
    """Raise Refused unless the sender names this cluster."""
    if headers.get(CLUSTER_ID, "").lower() != f"{cluster_id:x}":
        raise Refused(412, "cluster ID mismatch")


def request_headers(member_id: int, cluster_id: int, peer_urls: list[str]) -> dict[str, str]:
    """Return the headers of our `/raft` requests."""
    return {
        SERVER_FROM: f"{member_id:x}",
        SERVER_VERSION: ETCD_VERSION,
        MIN_VERSION: MIN_CLUSTER_VERSION,
        CLUSTER_ID: f"{cluster_id:x}",
        PEER_URLS: ",".join(peer_urls),
    }


def identity_headers(cluster_id: int, lineage: Lineage) -> dict[str, str]:
    """Return the headers with our cluster id and, if they are known, our history id and origin."""
    headers = {CLUSTER_ID: f"{cluster_id:x}"}
    if lineage.history_id:
        headers[HISTORY_ID] = f"{lineage.history_id:x}"
    if lineage.origin is not None:
        headers[ORIGIN] = f"{lineage.origin:x}{STRICT if lineage.is_strict else ''}"
    return headers


def lineage_of(headers: Mapping[str, str], cluster_id: int) -> Lineage:
    """Return the lineage in the headers. It is unknown if the cluster id differs."""
    if parse_id(headers.get(CLUSTER_ID, "")) != cluster_id:
        return UNKNOWN_LINEAGE
    origin, strict, _ = headers.get(ORIGIN, "").partition(STRICT)
    return Lineage(parse_id(headers.get(HISTORY_ID, "")) or NO_HISTORY_ID, parse_id(origin), bool(strict))


def other_cluster_id(headers: Mapping[str, str], cluster_id: int) -> int | None:
    """Return the cluster id in the headers, or None if it is missing or equals `cluster_id`."""
    found = parse_id(headers.get(CLUSTER_ID, ""))
    return None if found == cluster_id else found


def has_origin(headers: Mapping[str, str]) -> bool:
    """Return whether the sender's data comes from a restore, whatever its cluster id is."""
    return bool(parse_id(headers.get(ORIGIN, "").removesuffix(STRICT)))


def replaced_ids(headers: Mapping[str, str]) -> frozenset[int]:
    """Return the cluster ids that the sender's recovery has replaced."""
    return frozenset(filter(None, map(parse_id, headers.get(REPLACES, "").split(","))))


def is_removal(status: int, headers: Mapping[str, str], cluster_id: int) -> bool:
    """Return whether the response to a stream says that our own cluster has removed us.

    A web server or another cluster at a peer's address can send this status too.
    """
    return status == 410 and SERVER_VERSION in headers and parse_id(headers.get(CLUSTER_ID, "")) == cluster_id


def parse_id(text: str) -> int | None:
    """Parse a hexadecimal member or cluster id. Return None if the text is invalid."""
    if not re.fullmatch(r"[0-9a-fA-F]{1,16}", text):
        return None
    return int(text, 16)

"""Decodes log entries in the v2 API format, which etcd up to 3.5 also uses for member attributes.

Such an entry is a bare `etcdserverpb.Request`. It differs from an `InternalRaftRequest` in its second field,
which holds a method name (`PUT`) instead of a message. Note that some method names also parse as a message.

Requests that set member attributes or the cluster version are converted to the equivalent v3 request. All
others are handled by the extension (`server.interfaces.extension`).
"""

from google.protobuf.message import DecodeError, Message

from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.proto.membership_pb2 import ClusterMemberAttrSetRequest, ClusterVersionSetRequest
from etcdpy.state.cluster.v2_format import MalformedStore, PublishedAttributes, decode_request

METHODS = frozenset({"PUT", "POST", "DELETE", "QGET", "SYNC", "GET"})
# The request kind that the extension applies. It is also the name of the field in InternalRaftRequest.
EXTENSION = "v2"
MEMBERSHIP = "/0"
_ID_TAG = 0x08


def parse(data: bytes) -> Request | None:
    """Decode an entry's data as a v2 request. Return None if it has another format."""
    if not data or data[0] != _ID_TAG:
        return None  # A v2 request starts with its ID, which is field 1. v3 requests do not use that field.
    try:
        request = Request.FromString(data)
    except DecodeError:
        return None
    if request.Method not in METHODS:
        return None
    for field, value in request.ListFields():
        if isinstance(value, bytes):  # Replace invalid UTF-8, as etcd does in its snapshots.
            setattr(request, field.name, value.decode("utf-8", "replace"))
    return request


def convert(request: Request) -> tuple[str, Message] | None:
    """Return (kind, request) for the applier, or None if the request has no effect."""
    if not request.Path.startswith(MEMBERSHIP):
        return EXTENSION, request
    try:
        published = decode_request(request.Method, request.Path, request.Val)
    except MalformedStore:
        return None
    if isinstance(published, PublishedAttributes):
        attributes = ClusterMemberAttrSetRequest(member_ID=published.member_id)
        attributes.member_attributes.name = published.name
        attributes.member_attributes.client_urls.extend(published.client_urls)
        return "cluster_member_attr_set", attributes
    return "cluster_version_set", ClusterVersionSetRequest(ver=str(published))

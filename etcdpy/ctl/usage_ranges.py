"""Makes a usage report from range requests, for etcd and other servers without the Usage service.

One small page is read at a time, from one member, without raft. The pages have no fixed revision, so a
compaction does not end the scan. History is not read: a watch from the oldest revision would make etcd load
all of it into memory.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from os.path import commonprefix
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import CompactedError, EtcdError
from etcdpy.ctl.key_ranges import prefix_end
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.usage.sums import NAME_BYTES_MAX, UsageSums

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.ctl.client import CommandClient
    from etcdpy.proto.kv_pb2 import KeyValue
    from etcdpy.proto.usage_pb2 import DatabaseUsage, UsageReport, UsageRequest

    Read = Callable[[pb.RangeRequest], pb.RangeResponse]

# The size of values is known only afterwards, so pages start small and shrink after large ones.
PAGE_KEYS_FIRST: Final = 4
PAGE_KEYS_MAX: Final = 256
PAGE_BYTES: Final = 2 << 20
# A range with more keys is narrowed.
RANGE_KEYS_MAX: Final = 4096
FIRST_KEY: Final = b"\0"
ALARM: Final = re.compile(r"memberID:(\d+) +alarm:(\w+)")


def report_from_ranges(
    client: CommandClient, endpoint: str, request: UsageRequest, show_progress: Callable[[int], None]
) -> UsageReport:
    """Return a report without history. Raises EtcdError."""

    def read(page: pb.RangeRequest) -> pb.RangeResponse:
        page.serializable = True
        return client.try_call(rpcs.RANGE, page, endpoint=endpoint)

    sums = UsageSums(request)
    for page in read_pages(read, request.prefix):
        for pair in page:
            sums.add(pair.key, pair.ByteSize(), 0, 0, pair.version)
        show_progress(sums.scanned_keys)
    report = sums.finish()
    _describe_database(report.database, client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint))
    key = request.prefix or FIRST_KEY
    report.database.compact_revision = _find_compact_revision(read, key, report.database.revision)
    report.database.members = _count_members(client, endpoint)
    return report


def read_pages(read: Read, prefix: bytes) -> Iterator[Sequence[KeyValue]]:
    """Yield all keys with a prefix, in order.

    etcd visits all keys of a range to count them, whatever the limit. So each request covers only the keys
    that share `width` bytes with the last one. The window narrows if it is crowded, and widens at its end.
    """
    last, width, limit = prefix, len(prefix), PAGE_KEYS_FIRST
    start, final_end = prefix or FIRST_KEY, prefix_end(prefix)
    while True:
        end = prefix_end(last[:width])
        response = read(pb.RangeRequest(key=start, range_end=end, limit=limit))
        if response.kvs:
            yield response.kvs
            fitting = len(response.kvs) * PAGE_BYTES // response.ByteSize()
            limit = max(1, min(2 * limit, fitting, PAGE_KEYS_MAX))
        if response.more:
            last = response.kvs[-1].key
            start = last + b"\0"
            if response.count > RANGE_KEYS_MAX:
                shared = len(commonprefix([response.kvs[0].key, last]))  # noqa: RUF071 - keys are not paths
                width = min(max(shared, width + 1), len(last), NAME_BYTES_MAX)
        elif end == final_end:
            return
        else:
            start, width = end, width - 1


def _describe_database(database: DatabaseUsage, status: pb.StatusResponse) -> None:
    database.member_id = status.header.member_id
    database.revision = status.header.revision
    database.size_bytes = status.dbSize
    database.in_use_bytes = status.dbSizeInUse or status.dbSize
    if status.dbSizeQuota:
        database.quota_bytes = status.dbSizeQuota
    for member_id, name in ALARM.findall("\n".join(status.errors)):
        database.alarms.add(member_id=int(member_id), name=name)


def _find_compact_revision(read: Read, key: bytes, revision: int) -> int:
    """Return the oldest readable revision, by a binary search with one key. 0 if nothing is compacted."""

    def is_readable(number: int) -> bool:
        try:
            read(pb.RangeRequest(key=key, revision=number, count_only=True))
        except CompactedError:
            return False
        return True

    oldest = bisect_left(range(revision), True, 1, key=is_readable)
    return oldest if oldest > 1 else 0


def _count_members(client: CommandClient, endpoint: str) -> int:
    try:
        return len(client.try_call(rpcs.MEMBER_LIST, pb.MemberListRequest(), endpoint=endpoint).members)
    except EtcdError as error:
        if "not supported for learner" not in error.text:
            raise
        return 2  # a learner and at least one voter

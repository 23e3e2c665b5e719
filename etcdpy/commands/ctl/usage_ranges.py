"""Builds a usage report from range requests, for etcd and other servers without the Usage service.

The scan reads one small page at a time from a single member, with serializable reads. The pages are not
pinned to a revision, so a compaction cannot abort the scan. History is not read, because a watch from the
oldest revision would make etcd load the entire history into memory.
"""

import re
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import CompactedError, EtcdError, PermissionDenied
from etcdpy.client.keys import FIRST_KEY
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.sums import UsageSums
from etcdpy.tools.range_pages import Read, read_pages
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.proto.usage_pb2 import DatabaseUsage, UsageReport, UsageRequest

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
    key = request.prefix or FIRST_KEY
    header = read(pb.RangeRequest(key=key, count_only=True)).header
    database = report.database
    database.member_id = header.member_id
    database.revision = header.revision
    database.compact_revision = _find_compact_revision(read, key, header.revision)
    with suppress(PermissionDenied):  # some releases of etcd restrict Status to root
        _describe_database(database, client.try_call(rpcs.STATUS, pb.StatusRequest(), endpoint=endpoint))
        database.members = _count_members(client, endpoint)
    return report


def _describe_database(database: DatabaseUsage, status: pb.StatusResponse) -> None:
    database.size_bytes = status.dbSize
    database.in_use_bytes = status.dbSizeInUse or status.dbSize
    if status.dbSizeQuota:
        database.quota_bytes = status.dbSizeQuota
    for member_id, name in ALARM.findall("\n".join(status.errors)):
        database.alarms.add(member_id=int(member_id), name=name)


def _find_compact_revision(read: Read, key: bytes, revision: int) -> int:
    """Find the oldest readable revision by binary search. Return 0 if nothing has been compacted."""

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
        return 2  # a learner refuses to list members; the cluster has it and at least one voter

"""Requests in unusual encodings, sent to etcdpy in a cluster with etcd 3.5, 3.6 and 3.7."""

from collections import Counter

import grpc
import pytest

from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import QUICK_PASSWORDS
from tests.support.quorum import MixedCluster
from tests.support.releases import kinds_of, wait_for_version
from tests.support.server import Server
from tests.support.tiers import sized
from tests.support.unusual_encodings import LOGGED_PATHS, WRITE_PATHS, UnusualEncoder

pytestmark = pytest.mark.release


RELEASES = "3.5 3.6 3.7 ours"
REQUESTS = sized(500, 2000)
ALARM, GRANT = "/etcdserverpb.Maintenance/Alarm", "/etcdserverpb.Lease/LeaseGrant"
READ_PATHS = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
]
LONG_TTL_S = 300


def send(channel, path, data):
    """Return the status of a call, and its response or the text of its error."""
    try:
        return grpc.StatusCode.OK, channel.unary_unary(path)(data, timeout=30)
    except grpc.RpcError as error:
        return error.code(), error.details()


def undo(channel, path, data, response):
    """Clear a new alarm, which would stop all writes, and revoke a lease that could expire in the test."""
    if path == ALARM and decode_request(pb.AlarmRequest, data).action == pb.AlarmRequest.ACTIVATE:
        for alarm in pb.AlarmResponse.FromString(response).alarms:
            request = pb.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
            assert send(channel, ALARM, request.SerializeToString())[0] == grpc.StatusCode.OK
    elif path == GRANT and (lease := pb.LeaseGrantResponse.FromString(response)).TTL < LONG_TTL_S:
        send(
            channel, "/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID).SerializeToString()
        )


def test_all_members_read_them_like_etcd_3_7(reference, seed, tmp_path):
    """A single etcd 3.7 gets the same requests. It must give the same statuses and end with the same keys."""
    encoder, accepted = UnusualEncoder(seed), Counter()
    with (
        MixedCluster(tmp_path, kinds_of(RELEASES), (QUICK_PASSWORDS,)) as cluster,
        Server(reference, tmp_path / "alone", (QUICK_PASSWORDS,)) as alone,
        grpc.insecure_channel(cluster.members[-1].endpoint) as ours,
        grpc.insecure_channel(alone.endpoint) as theirs,
    ):
        wait_for_version(cluster, RELEASES)
        cluster.move_leader(cluster.members[1])
        for _ in range(REQUESTS):
            path = encoder.rng.choice(LOGGED_PATHS + READ_PATHS + WRITE_PATHS * 15)
            data = encoder.request(path)
            expected, found = send(theirs, path, data), send(ours, path, data)
            assert found[0] == expected[0], (path, data.hex(), expected, found)
            if found[0] == grpc.StatusCode.OK:
                accepted[path] += 1
                undo(theirs, path, data, expected[1])
                undo(ours, path, data, found[1])
        assert accepted.total() > REQUESTS / 2
        assert cluster.running() == cluster.members
        assert (
            send(ours, WRITE_PATHS[0], b"\x0a\x03end")[0] == send(theirs, WRITE_PATHS[0], b"\x0a\x03end")[0]
        )
        cluster.check_equal_data(revisions=1)
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
        lists = [
            pb.RangeResponse.FromString(send(one, READ_PATHS[0], everything)[1]) for one in (theirs, ours)
        ]
        assert lists[0].kvs == lists[1].kvs

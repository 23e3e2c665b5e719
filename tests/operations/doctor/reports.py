"""Made-up reports of members, for the tests of the doctor's rules."""

import math
from dataclasses import replace

from etcdpy.operations.doctor.causes import Failure
from etcdpy.operations.doctor.observations import (
    Backup,
    Certificate,
    ClockOffset,
    Contact,
    Durations,
    Integrity,
    Metrics,
    Observations,
    SeenMember,
    TlsPort,
    Volume,
)
from etcdpy.operations.doctor.rules import judge
from etcdpy.proto import rpc_pb2 as pb

DAY = 86_400
NOW = 1000 * DAY
MB = 1 << 20
BOUNDS = (*(0.001 * 2**power for power in range(14)), math.inf)


def durations(*seconds):
    return Durations(tuple((bound, sum(one <= bound for one in seconds)) for bound in BOUNDS), sum(seconds))


def port(days=365, needs_certificate=True):
    return TlsPort(
        certificates=(Certificate("CN=etcd", NOW + days * DAY),), needs_certificate=needs_certificate
    )


def listing(*numbers):
    return tuple(pb.Member(ID=number) for number in numbers)


def member(number, status=None, metrics=None, contact=None, **fields):
    """Return a healthy member of a cluster of three with mutual TLS, changed by the arguments."""
    url, peer_url, peers = (
        f"https://10.0.0.{number}:2379",
        f"https://10.0.0.{number}:2380",
        {1, 2, 3} - {number},
    )
    usual_status = {
        "header": {"cluster_id": 7, "member_id": number, "revision": 5000},
        "version": "3.7.5",
        "leader": 1,
        "raftIndex": 9000,
        "raftAppliedIndex": 9000,
        "dbSize": 20 * MB,
        "dbSizeInUse": 8 * MB,
        "dbSizeQuota": 2048 * MB,
    }
    usual_metrics = Metrics(
        member_id=number,
        started_at=NOW - 3600,
        leader_changes=1,
        keys=100,
        history_id=1,
        log_syncs=durations(*[0.003] * 100),
        round_trips=dict.fromkeys(peers, durations(0.001, 0.001)),
        connected_peers=frozenset(peers),
        volumes=(Volume("data", 1000 * MB, 900 * MB),),
    )
    usual_contact = Contact(
        url=url,
        status=pb.StatusResponse(**usual_status | (status or {})),
        listed=listing(1, 2, 3),
        applied_before=9000,
        read_s=0.01,
        metrics=replace(usual_metrics, **metrics or {}),
        clock=ClockOffset(-0.5, 0.5),
        port=port(),
    )
    usual = SeenMember(
        id=number, name=f"m{number}", client_urls=(url,), peer_urls=(peer_url,), peer_ports={peer_url: port()}
    )
    return replace(usual, contact=replace(usual_contact, **contact or {}), **fields)


def report(*members, **fields):
    usual = Observations(now=NOW, cluster_id=7, committed_before=9000, is_auth_enabled=False)
    return judge(replace(usual, members=members, **{"endpoints": (members[0].contact,)} | fields))


def codes(*members, **fields):
    return " ".join(dict.fromkeys(finding.code for finding in report(*members, **fields).findings))


def silent(number, cause):
    return replace(member(number), contact=Contact(url="https://far:2379", failure=Failure(cause)))


def checked(**fields):
    return {"metrics": {"integrity": Integrity(**{"scrub_period_s": DAY, "scrubbed_at": NOW - 60} | fields)}}


def archiving(number, age_s=0.0, changes=None, **backup):
    backup = Backup(unarchived_age_s=age_s, archived_revision=4990, **backup)
    return member(number, metrics={"backup": backup}, **changes or {})

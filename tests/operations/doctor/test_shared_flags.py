"""Doctor compares each flag that should be equal, from the values that members report."""

import re

import pytest

from etcdpy.config.flags import FLAGS
from etcdpy.config.shared_flags import SHARED_FLAGS, reported_values
from etcdpy.config.sources import load
from etcdpy.operations.doctor.observations import Backup
from tests.operations.doctor.reports import member, report
from tests.operations.doctor.stage import finding
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

# Without these, some flags do not apply.
ENABLING = "--backup-url=file:///a --audit-log-path=- --enable-distributed-tracing"
OTHER_VALUES = {
    "election-timeout": "2000",
    "heartbeat-interval": "50",
    "pre-vote": "false",
    "auto-compaction-mode": "revision",
    "auto-compaction-retention": "1",
    "compact-on-quota": "true",
    "max-request-bytes": "9000000",
    "max-txn-ops": "5",
    "max-learners": "2",
    "strict-reconfig-check": "false",
    "auth-token": "jwt,priv-key=hunter2",
    "auth-token-ttl": "5",
    "feature-gates": "LeaseCheckpoint=true",
    "corrupt-check-time": "1h",
    "backup-url": "s3://hunter2/folder",
    "backup-recipient": "age1hunter2",
    "backup-retention": "30d",
    "backup-interval": "1m",
    "audit-log-level": "all",
    "audit-log-skip-users": "hunter2",
    "audit-log-skip-prefixes": "hunter2",
    "distributed-tracing-service-name": "other",
}


def configured(number, line, **fields):
    config = load(line.split(), {}, [])
    metrics = {"flags": reported_values(config), "backup": Backup() if config.backup_url else None}
    return member(number, metrics=metrics, **fields)


def differences(*members):
    found = [one for one in report(*members).findings if one.code == "different-flags"]
    return [(one.text.split()[0], one.member_ids) for one in found]


@pytest.mark.release
@pytest.mark.parametrize("flag", SHARED_FLAGS)
def test_each_flag_of_the_table_is_compared_and_shows_no_secret(flag):
    odd = configured(3, f"{ENABLING} --{flag}={OTHER_VALUES[flag]}")
    assert differences(configured(1, ENABLING), configured(2, ENABLING), odd) == [(f"--{flag}", (3,))]
    assert "hunter2" not in str(odd.metrics.flags)


@pytest.mark.parametrize(
    ("usual", "third", "flag"),
    [
        ("--backup-url=/a --backup-recipient=age1a --backup-interval=1s", "", "backup-url"),
        ("--backup-url=/a --backup-recipient=age1a --backup-interval=1s", "--backup-url=none", ""),
        ("--backup-url=/a --backup-recipient=age1a", "--backup-url=/a", "backup-recipient"),
        ("--backup-url=/a", "--backup-url=/a --backup-recipient=none", ""),
        (
            "--backup-url=/a --backup-recipient=a,b",
            "--backup-url=/a --backup-recipient=b --backup-recipient=a",
            "",
        ),
        (
            "--backup-url=/a --backup-recipient=a,b",
            "--backup-url=/a --backup-recipient=a",
            "backup-recipient",
        ),
        ("--backup-url=/a --backup-retention=7d", "--backup-url=/a --backup-retention=168h", ""),
        ("--backup-url=/a+b", "--backup-url=file://localhost/a%2Bb/", ""),
        ("--backup-url=/a", "--backup-url=/A", "backup-url"),
        ("--backup-url=s3://b/f?region=r&endpoint=http://h", "--backup-url=S3://b/f/?endpoint=http://h/", ""),
        ("--backup-url=s3://b/f?endpoint=http://h", "--backup-url=s3://b/f?endpoint=http://i", "backup-url"),
        ("--backup-url=s3://b/f", "--backup-url=gs://b/f", "backup-url"),
        ("", "--audit-log-level=all --backup-interval=1s --feature-gates=SetMemberLocalAddr=true", ""),
    ],
)
def test_values_are_compared_by_their_meaning(usual, third, flag):
    found = differences(configured(1, usual), configured(2, usual), configured(3, third))
    assert found == ([(f"--{flag}", (3,))] if flag else [])


def test_backup_learners_are_compared_only_with_each_other():
    first, second = (
        configured(n, f"--backup-url=/a --backup-recipient={n}", is_learner=True) for n in (2, 3)
    )
    assert differences(configured(1, ""), first) == []
    assert differences(configured(1, ""), first, second) == [("--backup-recipient", (3,))]


def test_shared_flags_exist():
    assert set(SHARED_FLAGS) <= set(FLAGS)


@pytest.mark.release
def test_doctor_finds_the_only_member_with_a_backup(own_stage, tmp_path):
    cluster = own_stage.cluster(kinds=[own_stage.kind] * 2)
    odd = cluster.members[1]
    cluster.restart(odd, f"--backup-url={tmp_path}/hunter2")
    expected = re.compile(r"--backup-url is not set on m1; sha256:\w{8} on m2\.")
    eventually(lambda: expected.match(finding(own_stage.doctor(odd.endpoint), "different-flags")["text"]))
    assert "hunter2" not in str(scrape(odd.endpoint).values)

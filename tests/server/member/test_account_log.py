"""Log lines about accounts, failed logins and rejected tokens."""

import json
import re
from types import SimpleNamespace
from urllib.request import Request, urlopen

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.member.account_log import FAILURE_LINES_MAX, FAILURE_PERIOD_S, FailureLog
from tests.operations.audit.auditing import PASSWORD, audited, never, put, require_login
from tests.support.client import Client

pytestmark = pytest.mark.land


def logged(member):
    member.server.stop()
    return [json.loads(line) for line in member.server.log.splitlines()]


@pytest.mark.release
def test_each_change_is_logged_with_the_acting_user(tmp_path):
    with audited(tmp_path, "--audit-log-path=") as member, Client(member.server.endpoint) as other:
        client = member.client
        require_login(client, "ann")
        for request in [
            pb.AuthUserGrantRoleRequest(user="ann", role="root"),
            pb.AuthUserGrantRoleRequest(user="ann", role="root"),
            pb.AuthUserGrantRoleRequest(user="nobody", role="root"),
            pb.AuthUserRevokeRoleRequest(name="ann", role="root"),
            pb.AuthUserChangePasswordRequest(name="ann", password="new"),
            pb.AuthRoleRevokePermissionRequest(role="app", key=b"/app/", range_end=b"/app0"),
            pb.AuthRoleDeleteRequest(role="app"),
        ]:
            client.outcome(request)
        other.outcome(pb.AuthenticateRequest(name="ann", password=PASSWORD))
        other.token = "abcdefghijklmnop.3"
        other.outcome(pb.RangeRequest(key=b"k"))
        client.call(pb.AuthUserDeleteRequest(name="ann"))
        client.call(pb.AuthDisableRequest())
        lines = [line for line in logged(member) if "account_log" in line["caller"]]
    assert [(line["msg"], line.get("acting-user")) for line in lines] == [
        ("created a role", ""),
        ("granted/updated a permission to a user", ""),
        *[("added a user", ""), ("granted a role to a user", "")] * 2,
        ("enabled authentication", ""),
        ("granted a role to a user", "root"),
        ("revoked a role from a user", "root"),
        ("changed a password of a user", "root"),
        ("revoked a permission on range", "root"),
        ("deleted a role", "root"),
        ("invalid authentication was requested", None),
        ("invalid auth token", None),
        ("deleted a user", "root"),
        ("disabled authentication", "root"),
    ]
    assert (lines[7]["user-name"], lines[7]["added-role-name"]) == ("ann", "root")
    assert all(line["remote"].startswith("127.0.0.1:") for line in lines[12:14])


def test_flood_of_failures_is_limited_and_hides_no_other_address():
    lines, clock = [], SimpleNamespace(now=0.0)
    failures = FailureLog(SimpleNamespace(warn=lambda _, **fields: lines.append(fields)), lambda: clock.now)
    for port in range(1000):
        failures.rejected_token(f"10.0.0.1:{port}")
    failures.rejected_token("10.0.0.2:1")
    assert lines[FAILURE_LINES_MAX:] == [
        {"remote": "10.0.0.2:1", "suppressed_lines": 1000 - FAILURE_LINES_MAX}
    ]
    for host in range(1000):
        failures.failed_login("ann", f"[fd00::{host}]:1")
    assert len(lines) == 10 * FAILURE_LINES_MAX
    clock.now += FAILURE_PERIOD_S
    failures.rejected_token("10.0.0.1:1")
    assert lines[-1] == {"remote": "10.0.0.1:1"}


@pytest.mark.release
@pytest.mark.parametrize(
    ("flag", "level"), [("--log-level=debug", "debug"), ("--warning-unary-request-duration=1ns", "warn")]
)
def test_request_line_names_the_caller_and_the_key(tmp_path, flag, level):
    with audited(tmp_path, "--audit-log-path=", "--warning-unary-request-duration=1h", flag) as member:
        require_login(member.client)
        member.client.put(b'k"\xff', b"value")
        member.client.call(pb.TxnRequest(compare=[never(b"c")], failure=[put(b"k" * 5000)]))
        member.client.range(b"k", b"l", count_only=True)
        *_, written, txn, read = [line for line in logged(member) if line["msg"] == "request stats"]
    assert (written["level"], written["user"], written["remote"][:10]) == (level, "root", "127.0.0.1:")
    assert written["request content"] == 'key:"k\\"\\377" value_size:5 '
    assert txn["request content"].startswith(
        'compare:<target:VALUE key:"c" value_size:14 > failure:<request_put:<'
    )
    assert (len(txn["request content"]), read["response count"]) == (1027, 2)


@pytest.mark.release
@pytest.mark.parametrize(("first_level", "metrics"), [("info", "basic"), ("debug", "extensive")])
def test_request_lines_follow_a_change_of_the_log_level(tmp_path, first_level, metrics):
    flags = ("--audit-log-path=", "--enable-pprof", f"--log-level={first_level}", f"--metrics={metrics}")
    with audited(tmp_path, *flags) as member:
        url = f"http://{member.server.endpoint}"
        member.client.range(b"start")  # creates the method's counters before the first change
        for number, level in enumerate(("info", "debug", "info", "debug", "info")):
            body = json.dumps({"level": level}).encode()
            urlopen(Request(f"{url}/config/local/log", body, method="PUT"), timeout=30).close()
            member.client.put(b"key%d" % number, b"")
            member.client.range(b"key%d" % number)
        with urlopen(f"{url}/metrics", timeout=30) as response:
            timed = re.findall(r'handling_seconds_count{grpc_method="Put".* (\d+)', response.read().decode())
        contents = [line["request content"] for line in logged(member) if line["msg"] == "request stats"]
    assert re.findall(r"key\d", "".join(contents)) == ["key1", "key1", "key3", "key3"]
    assert timed == (["5"] if metrics == "extensive" else [])

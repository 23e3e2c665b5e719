"""Every error that a client of etcd can receive has a test, or a reason why it cannot occur.

`ERRORS` lists all texts and codes. The cases in the tables of this directory provoke many of them on both
servers. `ELSEWHERE` names the tests of others, whose files have to contain the text. `NEVER_SENT` has the
reasons for errors that etcdpy never sends.
"""

import ast
from pathlib import Path

import pytest

from etcdpy.api.rpc.grpc.errors import TABLE
from etcdpy.server.interfaces.errors import Damaged, FlushStalled
from tests.conftest import ROOT
from tests.differential.error_cases import CASES_WITH_AUTH, CASES_WITHOUT_AUTH
from tests.differential.refused_requests import REFUSED

pytestmark = pytest.mark.land

ERRORS: dict[str, str] = {
    # Requests and MVCC.
    "etcdserver: key is not provided": "INVALID_ARGUMENT",
    "etcdserver: key not found": "INVALID_ARGUMENT",
    "etcdserver: value is provided": "INVALID_ARGUMENT",
    "etcdserver: lease is provided": "INVALID_ARGUMENT",
    "etcdserver: too many operations in txn request": "INVALID_ARGUMENT",
    "etcdserver: txns are nested more than 49 levels deep": "INVALID_ARGUMENT",  # only etcdpy
    "etcdserver: duplicate key given in txn request": "INVALID_ARGUMENT",
    "etcdserver: invalid client api version": "INVALID_ARGUMENT",
    "etcdserver: invalid sort option": "INVALID_ARGUMENT",
    "etcdserver: mvcc: required revision has been compacted": "OUT_OF_RANGE",
    "etcdserver: mvcc: required revision is a future revision": "OUT_OF_RANGE",
    "etcdserver: mvcc: database space exceeded": "RESOURCE_EXHAUSTED",
    "etcdserver: request is too large": "INVALID_ARGUMENT",
    "etcdserver: too many requests": "UNKNOWN",
    "grpc: received message larger than max": "RESOURCE_EXHAUSTED",
    "grpc: error unmarshalling request: string field contains invalid UTF-8": "INTERNAL",
    "RangeStream does not support custom sort orders": "UNIMPLEMENTED",
    "RangeStream does not support revision filters": "UNIMPLEMENTED",
    "unknown service etcdserverpb.Nope": "UNIMPLEMENTED",
    "unknown method Nope for service etcdserverpb.KV": "UNIMPLEMENTED",
    "unknown service": "NOT_FOUND",
    # Leases and watches.
    "etcdserver: requested lease not found": "NOT_FOUND",
    "etcdserver: lease already exists": "FAILED_PRECONDITION",
    "etcdserver: too large lease TTL": "OUT_OF_RANGE",
    "etcdserver: watch canceled": "CANCELLED",
    "not a primary lessor": "UNKNOWN",
    # Members.
    "etcdserver: member ID already exist": "FAILED_PRECONDITION",
    "etcdserver: Peer URLs already exists": "FAILED_PRECONDITION",
    "etcdserver: re-configuration failed due to not enough started members": "UNKNOWN",
    "etcdserver: given member URLs are invalid": "INVALID_ARGUMENT",
    "etcdserver: member not found": "NOT_FOUND",
    "etcdserver: can only promote a learner member": "FAILED_PRECONDITION",
    "etcdserver: can only promote a learner member which is in sync with leader": "FAILED_PRECONDITION",
    "etcdserver: too many learner members in cluster": "FAILED_PRECONDITION",
    "etcdserver: cluster ID mismatch": "FAILED_PRECONDITION",
    "etcdserver: unhealthy cluster": "UNAVAILABLE",
    "etcdserver: rpc not supported for learner": "FAILED_PRECONDITION",
    "etcdserver: bad leader transferee": "FAILED_PRECONDITION",
    "etcdserver: not leader": "FAILED_PRECONDITION",
    # Auth.
    "etcdserver: root user does not exist": "FAILED_PRECONDITION",
    "etcdserver: root user does not have root role": "FAILED_PRECONDITION",
    "etcdserver: user name already exists": "FAILED_PRECONDITION",
    "etcdserver: user name is empty": "INVALID_ARGUMENT",
    "etcdserver: user name not found": "FAILED_PRECONDITION",
    "etcdserver: role name already exists": "FAILED_PRECONDITION",
    "etcdserver: role name not found": "FAILED_PRECONDITION",
    "etcdserver: role name is empty": "INVALID_ARGUMENT",
    "etcdserver: authentication failed, invalid user ID or password": "INVALID_ARGUMENT",
    "etcdserver: permission not given": "INVALID_ARGUMENT",
    "etcdserver: permission denied": "PERMISSION_DENIED",
    "etcdserver: role is not granted to the user": "FAILED_PRECONDITION",
    "etcdserver: permission is not granted to the role": "FAILED_PRECONDITION",
    "etcdserver: authentication is not enabled": "FAILED_PRECONDITION",
    "etcdserver: invalid auth token": "UNAUTHENTICATED",
    "etcdserver: invalid auth management": "INVALID_ARGUMENT",
    "etcdserver: revision of auth store is old": "INVALID_ARGUMENT",
    "auth: authentication failed, password was given for no password user": "UNKNOWN",
    "bcrypt: password length exceeds 72 bytes": "UNKNOWN",
    "auth: token signing attempted with verify-only key": "UNKNOWN",
    "key is invalid": "UNKNOWN",
    # State of the cluster and timeouts.
    "etcdserver: no leader": "UNAVAILABLE",
    "etcdserver: leader changed": "UNAVAILABLE",
    "etcdserver: not capable": "FAILED_PRECONDITION",
    "etcdserver: server stopped": "UNAVAILABLE",
    "etcdserver: request timed out": "UNAVAILABLE",
    "etcdserver: request timed out, possibly due to previous leader failure": "UNAVAILABLE",
    "etcdserver: request timed out, possibly due to connection lost": "UNAVAILABLE",
    "etcdserver: request timed out, waiting for the applied index took too long": "UNAVAILABLE",
    "etcdserver: request timed out, leader transfer took too long": "UNKNOWN",
    "etcdserver: corrupt cluster": "DATA_LOSS",
    "etcdserver: request canceled": "CANCELLED",
    "etcdserver: context deadline exceeded": "DEADLINE_EXCEEDED",
    "context canceled": "CANCELLED",
    "context deadline exceeded": "DEADLINE_EXCEEDED",
    "rangeKeys: context cancelled: context canceled": "CANCELLED",
    "raft proposal dropped": "UNKNOWN",
    "raft: stopped": "UNKNOWN",
    # Downgrades and alarms.
    "etcdserver: wrong downgrade target version format": "INVALID_ARGUMENT",
    "etcdserver: invalid downgrade target version": "INVALID_ARGUMENT",
    "etcdserver: cluster version not found during downgrade": "FAILED_PRECONDITION",
    "etcdserver: cluster has a downgrade job in progress": "FAILED_PRECONDITION",
    "etcdserver: no inflight downgrade job": "FAILED_PRECONDITION",
    "etcdserver: unknown method": "UNKNOWN",
    "etcdserver: unknown alarm type": "INVALID_ARGUMENT",
    # Locks and elections.
    "mutex: session is expired": "UNKNOWN",
    "lost watcher waiting for delete": "UNKNOWN",
    "election: no leader": "UNKNOWN",
    "election: not leader": "UNKNOWN",
    '"leader" field must be provided': "UNKNOWN",
    # Reasons of refused watches.
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied": "OK",
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token": "OK",
    "rpc error: code = InvalidArgument desc = etcdserver: user name is empty": "OK",
    "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old": "OK",
}

ELSEWHERE: dict[tuple[str, str], tuple[str, ...]] = {
    ("differential/test_errors.py", "test_unknown_sort_option_is_refused"): (
        "etcdserver: invalid sort option",
    ),
    ("differential/test_errors.py", "test_compacted_revision"): (
        "etcdserver: mvcc: required revision has been compacted",
    ),
    ("differential/test_errors.py", "test_lease_twice"): ("etcdserver: lease already exists",),
    ("differential/test_errors.py", "test_error_code_and_text"): ("grpc: received message larger than max",),
    ("cluster/test_cluster_refusals.py", "test_writes_are_refused_when_too_many_wait"): (
        "etcdserver: too many requests",
    ),
    ("api/rpc/test_other_services.py", "test_check_and_list_return_the_status"): ("unknown service",),
    ("api/rpc/test_other_services.py", "test_failed_renewal_ends_the_stream"): ("not a primary lessor",),
    ("differential/test_error_cluster.py", "test_errors_without_a_leader"): (
        "etcdserver: unhealthy cluster",
        "etcdserver: not leader",
        "etcdserver: no leader",
        "etcdserver: request timed out",
        "etcdserver: request timed out, possibly due to previous leader failure",
        "context deadline exceeded",
    ),
    ("differential/test_error_cluster.py", "test_errors_of_learners"): (
        "etcdserver: rpc not supported for learner",
    ),
    ("api/rpc/test_kv_service.py", "test_reads_fail_without_confirmation_or_with_a_future_revision"): (
        "etcdserver: leader changed",
    ),
    ("cluster/test_cluster_refusals.py", "test_timeouts_name_their_reason"): (
        "etcdserver: request timed out, possibly due to connection lost",
        "etcdserver: request timed out, leader transfer took too long",
    ),
    ("cluster/test_cluster_refusals.py", "test_stopped_member_refuses_writes"): (
        "etcdserver: server stopped",
    ),
    ("interop/test_interop_entries.py", "test_deeply_nested_txns_of_etcd_are_applied"): (
        "etcdserver: txns are nested more than 49 levels deep",
    ),
    ("api/rpc/test_router.py", "test_checks_run_in_the_order_of_etcd"): ("etcdserver: not capable",),
    ("differential/test_error_cases.py", "test_errors_about_root_role_and_unstarted_members"): (
        "etcdserver: root user does not have root role",
    ),
    ("differential/test_error_cases.py", "test_errors_during_a_downgrade"): (
        "etcdserver: cluster has a downgrade job in progress",
    ),
    ("cluster/test_cluster_refusals.py", "test_downgrade_without_a_cluster_version_is_refused"): (
        "etcdserver: cluster version not found during downgrade",
    ),
    ("differential/test_error_cases.py", "test_jwt_from_before_an_auth_change_is_refused"): (
        "etcdserver: revision of auth store is old",
        "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old",
    ),
    ("state/auth/test_auth_errors.py", "test_login_at_a_member_without_a_private_key_is_refused"): (
        "auth: token signing attempted with verify-only key",
    ),
    ("state/auth/test_auth_tokens.py", "test_key_of_another_curve_is_refused"): ("key is invalid",),
    ("differential/test_lock_election.py", "test_waiting_lock_with_revoked_lease_fails"): (
        "mutex: session is expired",
    ),
    ("differential/test_lock_election.py", "test_campaign_proclaim_resign"): ("election: no leader",),
    ("differential/test_lock_election.py", "test_errors_of_elections"): (
        "election: not leader",
        '"leader" field must be provided',
    ),
    ("state/auth/test_auth_advisories.py", "test_new_watches_are_refused_after_a_permission_was_revoked"): (
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
    ),
}
"""Texts of errors by file and name of the test."""

CALL_IS_CANCELLED = "the client has cancelled the call and does not receive the error"
NEVER_SENT: dict[str, str] = {
    "etcdserver: watch canceled": CALL_IS_CANCELLED,
    "etcdserver: request canceled": CALL_IS_CANCELLED,
    "context canceled": CALL_IS_CANCELLED,
    "rangeKeys: context cancelled: context canceled": CALL_IS_CANCELLED,
    "etcdserver: cluster ID mismatch": (
        "sent only between members: status 412 of the peer port, see interop/test_interop_peer_port.py"
    ),
    "etcdserver: request timed out, waiting for the applied index took too long": (
        "entries are applied as soon as they are committed, so lease calls do not wait"
    ),
    "etcdserver: context deadline exceeded": "defined for clients; servers send gRPC's text",
    "raft proposal dropped": "proposals wait until there is a leader (differential/test_error_cluster.py)",
    "raft: stopped": "the member reports that it is stopping before raft stops",
    "etcdserver: no inflight downgrade job": "cancelling nothing succeeds, as in 3.6",
    "lost watcher waiting for delete": "the watcher of a lock request ends together with the request",
}

TESTS = Path(ROOT) / "tests"
# The texts of these test files may be in the module that has their cases.
CASES_OF = {"differential/test_errors.py": "differential/refused_requests.py"}


def source_of(path: str) -> str:
    return "".join((TESTS / file).read_text() for file in (path, CASES_OF.get(path)) if file)


def texts_elsewhere() -> list[str]:
    return [text for texts in ELSEWHERE.values() for text in texts]


def provoked_by_tables() -> dict[str, str]:
    """Return texts and codes of the errors in the tables."""
    cases = {
        case.text: case.code for table in (CASES_WITHOUT_AUTH, CASES_WITH_AUTH) for case in table.values()
    }
    return cases | {refusal.text: refusal.code for _, refusal in REFUSED.values()}


def test_server_errors_are_listed() -> None:
    """All errors of the server's table are in `ERRORS` with the same code.

    `ERRORS` also has errors of libraries. It lacks those of a member that steps aside, as etcd never does.
    """
    shared = [row for kind, row in TABLE.items() if not issubclass(kind, (Damaged, FlushStalled))]
    rows = {text: code.name.replace("CANCELED", "CANCELLED") for code, text in shared}
    assert {text: code for text, code in rows.items() if ERRORS.get(text) != code} == {}


def test_every_error_has_a_test_or_a_reason() -> None:
    provoked = provoked_by_tables()
    known = {*provoked, *texts_elsewhere(), *NEVER_SENT}
    assert [text for text in ERRORS if text not in known] == []
    assert [text for text in (*texts_elsewhere(), *NEVER_SENT) if text not in ERRORS] == []
    for text, code in provoked.items():
        listed = ERRORS.get(text) or ERRORS[text.partition(" (")[0]]
        assert listed == code, text


def test_no_error_has_both_a_test_and_a_reason() -> None:
    assert set(NEVER_SENT) & {*provoked_by_tables(), *texts_elsewhere()} == set()


@pytest.mark.parametrize("place", ELSEWHERE, ids="::".join)
def test_listed_tests_exist_and_contain_the_texts(place: tuple[str, str]) -> None:
    path, name = place
    source = source_of(path)
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    assert name in {node.name for node in ast.walk(ast.parse(source)) if isinstance(node, functions)}
    assert [text for text in ELSEWHERE[place] if text not in source] == []

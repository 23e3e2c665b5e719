"""During a NOSPACE alarm, v2 writes succeed only if they do not grow the store."""

import pytest

from etcdpy.api.v2.extension import store_of
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.space.allowance import ALLOWED_BYTES
from tests.api.v2.running_member import with_member
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

NO_SPACE = "etcdserver: mvcc: database space exceeded"


async def set_alarm(server, action):
    results = []
    request = pb.AlarmRequest(action=action, memberID=99, alarm=NOSPACE)
    server.member.propose_internal("alarm", request, results.append)
    await wait_until(lambda: results)


async def outcome(session, method, key, **form):
    """Return the action of the event, the refusal, or the code of another error."""
    async with session.request(method, "/v2/keys" + key, data=form or None) as response:
        body = await response.json()
    return body.get("action") or (NO_SPACE if body["cause"] == NO_SPACE else body["errorCode"])


def test_only_writes_that_grow_the_store_are_refused(tmp_path):
    async def test(server, session):
        assert await outcome(session, "PUT", "/d/lock", value="owner", ttl="600") == "set"
        await set_alarm(server, pb.AlarmRequest.ACTIVATE)
        for expected, method, key, form in [
            (NO_SPACE, "PUT", "/new", {"value": "x"}),
            (NO_SPACE, "PUT", "/new", {"dir": "true"}),
            (NO_SPACE, "PUT", "/new", {"prevExist": "false", "prevValue": "x"}),
            (NO_SPACE, "PUT", "/new", {"prevExist": "false", "refresh": "true", "ttl": "9"}),
            (NO_SPACE, "POST", "/d", {"value": "x"}),
            (NO_SPACE, "PUT", "/d/lock", {"value": "longer"}),
            (NO_SPACE, "PUT", "/d/lock", {"value": "\x01" * 5}),
            (100, "PUT", "/new", {"value": "x", "prevExist": "true"}),
            (100, "PUT", "/new", {"value": "x", "prevValue": "y"}),
            (105, "PUT", "/d/lock", {"value": "other", "prevExist": "false"}),
            ("compareAndSwap", "PUT", "/d/lock", {"value": "owner", "prevValue": "owner", "ttl": "600"}),
            ("update", "PUT", "/d/lock", {"refresh": "true", "prevExist": "true", "ttl": "600"}),
            ("set", "PUT", "/d/lock", {"value": "x"}),
            ("get", "GET", "/d/lock?quorum=true", {}),
            ("delete", "DELETE", "/d/lock", {}),
        ]:
            assert await outcome(session, method, key, **form) == expected, (method, key, form)
        await set_alarm(server, pb.AlarmRequest.DEACTIVATE)
        assert await outcome(session, "PUT", "/new", value="x") == "set"

    with_member(tmp_path, test)


def test_overwrites_of_a_large_value_do_not_fill_the_history(tmp_path):
    async def test(server, session):
        value, history = "x" * 100_000, store_of(server.member.state).history
        assert await outcome(session, "PUT", "/large", value=value) == "set"
        assert await outcome(session, "PUT", "/small", value="x") == "set"
        await set_alarm(server, pb.AlarmRequest.ACTIVATE)
        outcomes = [await outcome(session, "PUT", "/large", value=value) for _ in range(10)]
        assert outcomes == ["set"] * 6 + [NO_SPACE] * 4
        assert history.text_length < 1.5 * ALLOWED_BYTES
        assert await outcome(session, "PUT", "/small", value="y") == "set"
        assert await outcome(session, "PUT", "/large", value="") == "set"

    with_member(tmp_path, test)

"""`/readyz?rollout` on a fake member. tests/api/peer/test_peer_rollout.py covers for whom a member waits."""

import pytest

from etcdpy.api.rpc.port.member_port import member_listeners
from etcdpy.config.settings import Config
from etcdpy.state.cluster.urls import Url
from tests.api.rpc.listening import LogRecorder, Peer, on_both_loops, port_member

pytestmark = pytest.mark.land

ROLLOUT = "/readyz?rollout"


@on_both_loops
async def test_only_the_rollout_check_waits_for_the_client_port_and_the_voters(tmp_path):
    urls = (Url("http://127.0.0.1:0"),)
    config = Config(data_dir=tmp_path, listen_client_urls=urls, listen_metrics_urls=urls)
    member = port_member()
    answers = [[0xA, 0xB], []]
    listeners = member_listeners(config, member, LogRecorder(), awaited_voters=lambda: answers.pop(0))

    async def get(path):
        peer = await Peer.connect(listeners.metrics_urls[0])
        status, body = await peer.http_request(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        peer.close()
        return status, body.decode().strip().splitlines()[-1]

    try:
        await listeners.bind()
        await listeners.start_metrics()
        assert await get(ROLLOUT) == (503, "[-]rollout failed: the client port is not open yet")
        assert await get("/readyz") == (200, "ok")
        assert await get("/livez?rollout") == (200, "ok")
        await listeners.start()

        # An empty answer is final, so a member that may not know the voters yet must not look at them.
        member.is_learner = True
        assert await get(ROLLOUT) == (503, "[-]non_learner failed: not supported for learner")
        member.is_learner = False

        waiting = "[-]rollout failed: not yet connected in both directions with the members a, b"
        assert await get(ROLLOUT) == (503, waiting)
        assert await get(ROLLOUT) == (200, "ok")
    finally:
        await listeners.stop()

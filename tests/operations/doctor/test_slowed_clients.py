"""Doctor names the client that a real member slows down."""

import asyncio
import json

import pytest

from etcdpy.client import Client
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.listening import GrpcPeer, run_on
from tests.operations.doctor.stage import PATIENT, SINGLE
from tests.support import client as bare
from tests.support.console import PASSWORD, enable_auth
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release


def test_root_learns_who_is_slowed_down_and_others_only_that_it_happens(candidate, tmp_path, ctl):
    def finding_for(user):
        output = ctl(
            *PATIENT, f"--endpoints={server.endpoint}", f"--user={user}:{PASSWORD}", "doctor", "-wjson"
        )[1]
        finding = next(one for one in json.loads(output)["findings"] if one["code"] == "slowed-client")
        assert finding["command"].endswith(" top")
        return finding["text"]

    async def scenario():
        peer = await GrpcPeer.connect(f"http://{server.endpoint}")
        peer.send_preface(opens_connection=False)
        request = pb.RangeRequest(key=b"/allowed/large").SerializeToString()
        for _ in range(100):
            peer.send_request("/etcdserverpb.KV/Range", request, ("token", token))
        await wait_until(lambda: scrape(server.endpoint).value("etcdpy_clients_slowed"))
        address = "{}:{}".format(*peer.writer.get_extra_info("sockname"))
        assert f"The user alice at {address} waits with 82 Range" in await asyncio.to_thread(
            finding_for, "root"
        )
        text = await asyncio.to_thread(finding_for, "alice")
        assert "slows down 1 client." in text
        assert address not in text

    with Server(candidate, tmp_path, SINGLE) as server:
        with Client(server.endpoint) as client:
            client.put("/allowed/large", bytes(1_000_000))
            enable_auth(client)
        with bare.Client(server.endpoint) as client:
            token = client.call(pb.AuthenticateRequest(name="alice", password=PASSWORD)).token
        run_on("asyncio", scenario)

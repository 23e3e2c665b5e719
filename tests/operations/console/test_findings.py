"""The findings that the console shows are those of `etcdpyctl doctor`."""

import asyncio
import json
import threading

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient, rpcs
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.net.http1.client import HttpClient
from etcdpy.operations.console.findings import EXAMINATIONS_MAX, Findings
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.inprocess import run

pytestmark = pytest.mark.land


def test_a_member_examines_itself_without_its_advertised_url(tmp_path):
    async def scenario():
        config = Config.for_test(tmp_path)
        config.advertise_client_urls = (Url(f"http://127.0.0.1:{free_ports(1)[0]}"),)
        config.bcrypt_cost, config.unsafe_no_fsync = 4, True
        server = await embed.start(config, Logger.silent())
        url, http = server.client_urls[0], HttpClient()

        async def findings():
            response = await http.request("POST", url, "/console/findings", b"{}", seconds=30)
            return json.loads(response.body)

        try:
            async with AsyncClient(url) as client:
                index, revision = server.member.applied_index, server.member.state.store.revision
                first, second = await asyncio.gather(findings(), findings())
                assert (first["status"], first["findings"], first["unchecked"]) == ("healthy", [], [])
                assert second["members"][0]["role"] == "leader"

                assert server.member.applied_index > index  # the test write
                assert server.member.state.store.revision == revision
                index = server.member.applied_index
                await findings()
                assert server.member.applied_index == index

                alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE)
                await client.call(rpcs.ALARM, alarm)
                assert [one["code"] for one in (await findings())["findings"]] == ["alarm-nospace"]

                await client.user_add("root", "secret")
                await client.user_grant_role("root", "root")
                await client.auth_enable()
                assert (await findings())["message"] == "etcdserver: user name is empty"
        finally:
            await http.close()
            await server.stop()

    run(scenario())


def test_a_hundred_viewers_all_get_a_report_from_few_threads():
    running, most = set(), []
    pairs = threading.Barrier(EXAMINATIONS_MAX, timeout=30)

    class Counted(Findings):
        def _examine(self, loop, token):
            running.add(token)
            pairs.wait()
            most.append(len(running))
            running.remove(token)
            return {"token": token}

    async def scenario():
        findings = Counted(None, None, list)
        tokens = [f"user{number % 20}" for number in range(100)]
        assert await asyncio.gather(*map(findings.report, tokens)) == [{"token": one} for one in tokens]

    run(scenario())
    assert (len(most), max(most)) == (20, EXAMINATIONS_MAX)

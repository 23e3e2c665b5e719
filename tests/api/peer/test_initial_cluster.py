"""What a member without data concludes from the responses of its peers. The network is a table."""

import asyncio
import json
from contextlib import nullcontext
from dataclasses import replace

import pytest

from etcdpy.api.peer import initial_cluster
from etcdpy.api.peer.headers import CLUSTER_ID, REPLACES
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.net.http1.client import ClientResponse
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.state.cluster.bootstrap import BootstrapError, new_cluster
from etcdpy.state.cluster.member import encode_members
from etcdpy.state.cluster.urls import Url
from etcdpy.state.cluster.version import Version

pytestmark = pytest.mark.patches

OWN, B, C1, C2 = (f"http://127.0.0.1:{port}" for port in range(1, 5))
CONFIG = Config(
    name="a", initial_advertise_peer_urls=(Url(OWN),), initial_cluster=f"a={OWN},b={B},c={C1},c={C2}"
)
CLUSTER = new_cluster({"a": [OWN], "b": [B], "c": [C1, C2]}, CONFIG.initial_cluster_token, "a")


class Peers(dict):
    """Stands in for `HttpClient`, and has a response for each URL and path that can be reached."""

    def has_failed(self, url):
        return False

    async def request(self, method, url, path, **_):
        if url + path not in self:
            raise ConnectionRefusedError
        return self[url + path]

    async def close(self):
        pass


@pytest.fixture
def peers(monkeypatch):
    peers = Peers()
    monkeypatch.setattr(initial_cluster, "HttpClient", lambda _: peers)
    return peers


def member_list(names="abc", started="", learners="", cluster_id=CLUSTER.id, replaces=0):
    members = [
        replace(one, client_urls=one.peer_urls * (one.name in started), is_learner=one.name in learners)
        for one in CLUSTER.members
        if one.name in names
    ]
    headers = {CLUSTER_ID: f"{cluster_id:x}", REPLACES: f"{replaces:x}"}
    return ClientResponse(200, headers, encode_members(members))


def version(minors_ahead=0):
    own = Version.parse(ETCD_VERSION)
    fields = {"etcdcluster": str(Version(own.major, own.minor + minors_ahead))}
    return ClientResponse(200, {}, json.dumps(fields).encode())


def find(**settings):
    return asyncio.run(initial_cluster.find_cluster(replace(CONFIG, **settings), Logger.silent()))


@pytest.mark.parametrize(
    ("response", "has_started"),
    [
        (member_list(), False),
        (member_list(started="b"), True),
        (member_list(started="b", cluster_id=7), False),
        (member_list("bc", started="b"), False),
        (member_list(started="b")._replace(status=503), False),
    ],
)
def test_the_founders_have_started_if_one_has_published_in_our_cluster(peers, response, has_started):
    peers[C2 + "/members"] = response
    assert asyncio.run(initial_cluster.has_started(peers, CLUSTER)) == has_started
    assert find() == CLUSTER


@pytest.mark.parametrize("url", [B, C1, C2])
@pytest.mark.parametrize(
    ("response", "error"),
    [
        (member_list(started="a"), "has already been bootstrapped"),
        (member_list("b", cluster_id=7, replaces=CLUSTER.id), f"{CLUSTER.id:x}"),
    ],
)
def test_one_peer_that_knows_of_an_earlier_life_prevents_a_founding(peers, url, response, error):
    peers[B + "/members"] = member_list()
    peers[C1 + "/members"] = member_list()._replace(body=b"<html>")
    peers[url + "/members"] = response
    with pytest.raises(BootstrapError, match=error):
        find()


@pytest.mark.parametrize("url", [B, C1, C2])
def test_one_url_is_enough_for_a_join_with_the_last_learners_place(peers, url):
    peers[url + "/members"] = member_list(learners="a", cluster_id=7)
    with pytest.raises(BootstrapError, match="incompatible"):
        find(initial_cluster_state="existing")
    peers[url + "/version"] = version()
    assert find(initial_cluster_state="existing").id == 7
    peers[url + "/members"] = member_list(learners="ac")
    with pytest.raises(BootstrapError, match="too many learner"):
        find(initial_cluster_state="existing")


@pytest.mark.parametrize("minors_ahead", [-1, 0, 1, 2])
@pytest.mark.parametrize("is_downgrading", [False, True])
def test_only_a_cluster_that_downgrades_may_be_one_version_ahead(peers, is_downgrading, minors_ahead):
    peers[B + "/members"] = member_list()
    peers[B + "/version"] = version(minors_ahead)
    peers[C1 + "/downgrade/enabled"] = ClientResponse(200, {}, b"<html>")
    peers[C2 + "/downgrade/enabled"] = ClientResponse(200, {}, json.dumps(is_downgrading).encode())
    is_supported = minors_ahead == 1 if is_downgrading else minors_ahead <= 0
    with nullcontext() if is_supported else pytest.raises(BootstrapError, match="incompatible"):
        find(initial_cluster_state="existing")

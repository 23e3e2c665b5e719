"""Tests of `fastapi_service.py` with etcdpy's fixtures: `pytest examples/test_fastapi_service.py`."""

import time
from collections.abc import Callable, Iterator

import pytest
from fastapi.testclient import TestClient
from fastapi_service import app

from etcdpy.client import Client, InvalidValue, prefix
from etcdpy.testing.servers import Etcd


def eventually(is_true: Callable[[], object]) -> None:
    for _ in range(3000):
        if is_true():
            return
        time.sleep(0.02)
    pytest.fail("the condition has not come true within a minute")


@pytest.fixture
def shop(etcd: Etcd, etcd_client: Client, monkeypatch: pytest.MonkeyPatch) -> Client:
    for name, value in etcd.environment.items():
        monkeypatch.setenv(name, value)
    return etcd_client.namespace("shop/")


@pytest.fixture
def web(shop: Client) -> Iterator[TestClient]:
    shop.put("settings.yaml", "greeting: Hello\nreport_seconds: 0.05\n")
    with TestClient(app) as web:
        yield web


def test_it_does_not_start_without_valid_settings(shop: Client) -> None:
    with pytest.raises(InvalidValue, match="does not exist"), TestClient(app):
        pass
    shop.put("settings.yaml", "report_seconds: 5")
    with pytest.raises(InvalidValue, match="greeting"), TestClient(app):
        pass


def test_bad_edit_keeps_the_last_good_settings(shop: Client, web: TestClient) -> None:
    shop.put("settings.yaml", "greeting: Hello\nflags: {shout: true}\n")
    shop.put("settings.yaml", "greeting: Hello\nflags: {shout: maybe}\n")
    eventually(lambda: "ValidationError" in web.get("/status").text)
    assert web.get("/").json() == "HELLO"
    shop.put("settings.yaml", "greeting: Hello\nflags: {shout: false}\n")
    eventually(lambda: web.get("/").json() == "Hello")
    eventually(lambda: web.get("/status").json() == [])


def test_it_survives_a_restart_of_the_server(etcd: Etcd, shop: Client, web: TestClient) -> None:
    etcd.kill()
    assert web.get("/").json() == "Hello"
    etcd.start()
    with shop.discover("web") as instances, shop.watch("report") as reports:
        shop.put("settings.yaml", "greeting: Hello again\nreport_seconds: 0.05\n")
        eventually(lambda: web.get("/").json() == "Hello again")
        eventually(lambda: instances.addresses == ["127.0.0.1:8000"])
        assert reports.next_batch(60).events


def test_job_moves_when_its_leadership_is_lost(
    shop: Client, web: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    eventually(lambda: shop.get("report"))
    (leader,) = shop.get(prefix("reporter/"))
    monkeypatch.setenv("SHOP_ADDRESS", "127.0.0.1:8001")
    with TestClient(app):
        eventually(lambda: len(shop.get(prefix("reporter/"))) == 2)
        shop.revoke(leader.lease)
        with shop.watch("report") as reports:
            assert reports.next_batch(60).events[0].value.startswith(b"127.0.0.1:8001")
    # The second replica has stopped, and the first one has campaigned again.
    eventually(lambda: (shop.get("report").value or b"").startswith(b"127.0.0.1:8000"))

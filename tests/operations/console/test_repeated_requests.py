"""A change is applied once, although a browser repeats a request whose connection ends without a response."""

import json
from http.client import HTTPConnection

import pytest

from etcdpy.api.rpc.http import browser_repeats
from etcdpy.client import prefix
from etcdpy.testing.ports import free_ports
from tests.support.console import expect
from tests.support.relay import Relay

pytestmark = pytest.mark.release


def test_directory_is_deleted_once_if_the_response_is_lost(etcd, etcd_client, new_page):
    def cut_at_the_response(data):
        if b'"deleted":"1"' in data:
            relay.rewrite = bytes
            etcd_client.put("/app/created afterwards", "")
            raise ConnectionResetError
        return data

    etcd_client.put("/app/old", "")
    with Relay(free_ports(1)[0], etcd.port) as relay:
        relay.rewrite = cut_at_the_response
        page = new_page()
        page.goto(f"http://127.0.0.1:{relay.port}/console/#/keys")
        page.get_by_role("switch", name="Edit").check()
        page.get_by_role("treeitem", name="/app/").hover()
        page.get_by_role("button", name="Delete /app/").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("to confirm").fill("/app/")
        dialog.get_by_role("button", name="Delete").click()
        outcome = dialog.get_by_role("alert").or_(page.get_by_text("Deleted 1 key"))
        expect(outcome).to_be_visible()
        assert [kv.key for kv in etcd_client.get(prefix("/app/"))] == [b"/app/created afterwards"]
        expect(outcome).to_contain_text("may have been applied")
        page.close()


def test_request_id_is_accepted_once(etcd, etcd_client):
    def put(headers):
        connection = HTTPConnection(etcd.host, etcd.port, timeout=60)
        connection.request("POST", "/v3/kv/put", json.dumps({"key": "aw=="}), headers)
        status = connection.getresponse().status
        connection.close()
        return status

    with_ids = [{"X-Console-Request": one} for one in "aba"]
    assert [put(headers) for headers in (*with_ids, {}, {})] == [200, 200, 503, 200, 200]
    assert etcd_client.get("k").kv.version == 4


def test_only_the_newest_ids_are_remembered(monkeypatch):
    monkeypatch.setattr(browser_repeats, "IDS_MAX", 2)
    repeats = browser_repeats.BrowserRepeats()
    refused = [repeats.check({browser_repeats.HEADER: one}) is not None for one in "abcbca"]
    assert refused == [False, False, False, True, True, False]

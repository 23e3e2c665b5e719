"""Downloading a prefix as a file for `etcdpyctl apply`."""

import json
import subprocess
import sys
from base64 import b64encode

import pytest

from etcdpy.client.keys import prefix
from tests.commands.ctl.odd_keys import odd_pairs
from tests.operations.backup.rolling_back import PATIENT
from tests.support.console import expect
from tests.support.programs import clean_environment

pytestmark = pytest.mark.release


def download(page, path):
    page.get_by_role("button", name="Download as JSON").click()
    with page.expect_download() as started:
        page.get_by_role("dialog").get_by_role("button", name="Download").click()
    started.value.save_as(path)
    return started.value.suggested_filename


def show(page, query, shown_prefix):
    page.goto(f"{page.url.partition('#')[0]}#/keys?{query}")
    expect(page.get_by_role("textbox", name="Prefix")).to_have_value(shown_prefix)


def is_later_page(route):
    """Return whether a request continues a download of all keys. The list of keys sends requests too."""
    request = route.request.post_data_json
    return request.get("limit") == 100 and not request.get("keys_only") and request["key"] != "AA=="


def ctl(etcd, *arguments):
    command = (sys.executable, "-m", "etcdpy.commands.ctl.main", f"--endpoints={etcd.url}", *PATIENT)
    done = subprocess.run((*command, *arguments), stdout=subprocess.PIPE, env=clean_environment(), check=True)
    return done.stdout


def test_prefix_is_downloaded_without_its_leased_keys(console, etcd_client, tmp_path):
    keys = {"": "itself", "10": "ten", "9": "", "__proto__": '\ufeffa\n"\x00é', "logo": b"\x89PNG"}
    for name, value in keys.items():
        etcd_client.put(f"/app/{name}", value)
    etcd_client.put(b"/app/\xff", "odd")
    etcd_client.put("/app/session", "leased", lease=etcd_client.grant(600))
    etcd_client.put("/apple", "outside")
    show(console, "prefix=/app/", "/app/")
    assert download(console, tmp_path / "dump") == "app.json"
    expect(console.get_by_text("Downloaded 6 keys. Left out 1 key with a lease.")).to_be_visible()
    keys["logo"] = {"base64": b64encode(keys["logo"]).decode()}
    expected = {"prefix": "/app/", "keys": keys, "base64_keys": {"/w==": "odd"}}
    assert (tmp_path / "dump").read_text() == json.dumps(expected, indent=2, ensure_ascii=False) + "\n"


@pytest.mark.parametrize(
    ("root", "query", "label"),
    [(b"/gr\xc3\xbcn/", "/gr%C3%BCn/", "/gr\u00fcn/"), (b"\xff/", "%FF/", "\\xff/")],
    ids=["text", "binary"],
)
def test_download_equals_a_dump_and_can_be_applied(console, etcd, etcd_client, tmp_path, root, query, label):
    pairs = {root + name: value for name, value in odd_pairs().items()}
    pairs[root + b"controls"] = bytes(range(128))
    for key, value in pairs.items():
        etcd_client.put(key, value)
    show(console, f"prefix={query}", label)
    download(console, tmp_path / "dump")
    assert (tmp_path / "dump").read_bytes() == ctl(etcd, "dump", root, "-wjson")
    etcd_client.delete(prefix(root))
    ctl(etcd, "apply", tmp_path / "dump", "--yes")
    assert {pair.key: pair.value for pair in etcd_client.get(prefix(root))} == pairs


def test_all_pages_are_read_at_one_revision(console, etcd_client, tmp_path):
    keys = {f"{number:03}": "old" for number in range(250)}
    for name, value in keys.items():
        revision = etcd_client.put(name, value).header.revision

    def change_the_last_key(route):
        if is_later_page(route):
            etcd_client.put("249", "new")
        route.continue_()

    console.route("**/v3/kv/range", change_the_last_key)
    assert download(console, tmp_path / "now") == "keys.json"
    assert etcd_client.get("249").value == b"new"
    assert json.loads((tmp_path / "now").read_text()) == {"prefix": "", "keys": keys}

    etcd_client.put("249", "old")
    show(console, "revision=0", "")
    expect(console.get_by_role("spinbutton", name="As of revision")).to_have_value("0")
    download(console, tmp_path / "zero")
    assert (tmp_path / "zero").read_bytes() == (tmp_path / "now").read_bytes()

    show(console, f"prefix=24&revision={revision - 9}", "24")
    download(console, tmp_path / "earlier")
    assert json.loads((tmp_path / "earlier").read_text()) == {"prefix": "24", "keys": {"0": "old"}}


def test_nothing_is_downloaded_if_a_page_fails(console, etcd_client):
    for number in range(150):
        etcd_client.put(f"{number:03}", "")

    def compact(route):
        if is_later_page(route):
            etcd_client.compact(etcd_client.put("other", "").header.revision)
        route.continue_()

    downloads = []
    console.on("download", lambda one: downloads.append(one))
    console.route("**/v3/kv/range", compact)
    console.get_by_role("button", name="Download as JSON").click()
    console.get_by_role("dialog").get_by_role("button", name="Download").click()
    expect(console.get_by_role("dialog").get_by_role("alert")).to_contain_text("compacted")
    assert not downloads

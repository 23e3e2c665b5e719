"""Other line ends, YAML, broken JSON and large values; and reading without a quorum."""

import json

import pytest

from etcdpy.client import Client
from tests.commands.ctl.kube_objects import bomb, compressed, damaged, frame
from tests.operations.console.keys_view import open_key, row, start_editing, value
from tests.support.console import expect

pytestmark = pytest.mark.release


def review(page, key, edit):
    """Open a key, change its text with `edit`, and return the dialog that asks whether to save it."""
    open_key(page, key)
    expect(page.get_by_role("heading", name=key, exact=True)).to_be_visible()
    page.get_by_role("button", name="Edit", exact=True).click()
    area = page.get_by_role("dialog").get_by_label("Value", exact=True)
    area.evaluate("(area, text) => (area.value = text)", edit(area.input_value()))
    page.get_by_role("button", name="Review").click()
    dialog = page.get_by_role("dialog", name=f"Save {key}?")
    expect(dialog).to_be_visible()
    return dialog


def test_a_compressed_value_that_cannot_be_read_says_why(console, etcd_client):
    cases = [
        (damaged(b"text"), "it is damaged"),
        (b"\0k8s", "it is damaged"),
        (frame(b"text", algorithm=2), "the algorithm 2 is unknown"),
        (bomb(1 << 30), "beyond Kubernetes' limit"),
        (bomb(1000), "it is damaged"),
    ]
    for number, (stored, reason) in enumerate(cases):
        etcd_client.put(f"k{number}", stored)
        open_key(console, f"k{number}")
        expect(console.get_by_role("heading", name=f"k{number}", exact=True)).to_be_visible()
        expect(console.get_by_text(reason)).to_be_visible()


def test_compressed_versions_are_compared_by_their_content(console, etcd_client):
    first = etcd_client.put("k", compressed(b"replicas: 1")).header.revision
    etcd_client.put("k", compressed(b"replicas: 2" + b"\n" * 1_000_000))
    console.evaluate("(hash) => (location.hash = hash)", f"#/keys?key=k&compare={first}")
    expect(console.get_by_role("region", name="Difference")).to_contain_text("replicas: 1")


def test_text_keeps_its_line_ends_and_other_control_characters(console, etcd_client):
    start_editing(console)
    cases = {
        b"a\r\nold\r\nz\r\n": b"a\r\nnew\r\nmore\r\nz\r\n",
        b"a\rold\rz": b"a\rnew\rmore\rz",
        b"a\nold\r\nb\nz\n": b"a\nnew\r\nmore\nb\nz\n",
        b"\xef\xbb\xbf\x1b[1mold\x0c\r\n": b"\xef\xbb\xbf\x1b[1mnew\r\nmore\x0c\r\n",
    }
    for number, (before, after) in enumerate(cases.items()):
        etcd_client.put(f"k{number}", before)
        dialog = review(console, f"k{number}", lambda text: text.replace("old", "new\nmore"))
        dialog.get_by_role("button", name="Save").click()
        expect(value(console)).to_contain_text("more")
        assert etcd_client.get(f"k{number}").value == after


def test_an_empty_line_after_a_carriage_return_stays(console, etcd_client):
    start_editing(console)
    etcd_client.put("k", "a\rold\nz\n")
    review(console, "k", lambda text: text.replace("old", "")).get_by_role("button", name="Save").click()
    expect(value(console)).not_to_contain_text("old")
    assert etcd_client.get("k").value == b"a\r\r\nz\n"


def test_a_difference_of_line_ends_is_visible(console, etcd_client):
    revision = etcd_client.put("k", "line\r\n").header.revision
    etcd_client.put("k", "line\n")
    open_key(console, f"k&compare={revision}")
    expect(console.get_by_role("region", name="Difference")).to_contain_text(r"line\x0dline")


def test_a_difference_of_invisible_characters_is_visible(console, etcd_client):
    cases = [
        ("a\0b", "a\1b", [r"\x00", r"\x01"]),
        ("admin", "ad\N{ZERO WIDTH SPACE}min", [r"\xe2\x80\x8b"]),
        ('{"a": "b"}', '{"a": "b\N{VARIATION SELECTOR-16}"}', [r"\xef\xb8\x8f"]),
        ("a b", "a\N{NO-BREAK SPACE}b", [" ", r"\xc2\xa0"]),
        ("caf\xe9", "cafe\N{COMBINING ACUTE ACCENT}", [r"\xc3\xa9", r"e\xcc\x81"]),
        (r"\x00", "\0", [r"\x5cx00", r"\x00"]),
        ("gr\xfcn", "gr\xf6n", ["\xfc", "\xf6"]),
    ]
    for number, (before, after, marks) in enumerate(cases):
        revision = etcd_client.put(f"k{number}", before).header.revision
        etcd_client.put(f"k{number}", after)
        open_key(console, f"k{number}&compare={revision}")
        expect(console.get_by_role("region", name="Difference").locator("mark")).to_have_text(marks)
    start_editing(console)
    dialog = review(console, "k1", lambda _: "admin")
    expect(dialog.locator("mark")).to_have_text([r"\xe2\x80\x8b"])


def test_yaml_is_shown_as_yaml(console, etcd_client):
    cases = {"---\r\n# note\r\na:\r\n  - 1\r\n": "# note", "{a: 1}": "{a: 1}", '\ufeff{"b": 2}': "b: 2"}
    for number, (text, shown) in enumerate(cases.items()):
        etcd_client.put(f"k{number}", text)
        open_key(console, f"k{number}")
        expect(console.get_by_role("heading", name=f"k{number}")).to_be_visible()
        console.get_by_label("Format").select_option("YAML")
        expect(value(console)).to_contain_text(shown)


def test_broken_json_is_saved_only_after_a_warning(console, etcd_client):
    start_editing(console)
    for key, before, after, warnings in (
        ("valid", '{"a": 1}', '\ufeff{"a": 2}', 0),
        ("ini", "text", "[section]\na=1", 0),
        ("template", "text", "{{ name }}", 0),
        ("brace", '\ufeff{"a": 1}', '"a": 1}', 1),
        ("name.json", "", "a", 1),
        ("comma", "text", '[{"a": 1},]', 1),
    ):
        etcd_client.put(key, before)
        dialog = review(console, key, lambda _, after=after: after)
        expect(dialog.get_by_text("The new value is not valid JSON")).to_have_count(warnings)
        dialog.get_by_role("button", name="Save").click()
        expect(console.get_by_role("region", name="History").get_by_role("listitem")).to_have_count(2)
        assert etcd_client.get(key).value == after.encode()


def test_only_the_beginning_of_a_large_difference_is_drawn(console, etcd_client):
    start_editing(console)
    line = "x" * 100_000
    for key, before, after, shown in (
        ("lines", "[]", json.dumps(list(range(20_000)), indent=2), "more changed lines"),
        ("line", f"{line}old{line}", f"{line}new{line}", "xnewx"),
    ):
        etcd_client.put(key, before)
        dialog = review(console, key, lambda _, after=after: after)
        expect(dialog).to_contain_text(shown)
        assert len(dialog.text_content()) < 10_000
        dialog.get_by_role("button", name="Save").click()
        expect(console.get_by_role("region", name="History").get_by_role("listitem")).to_have_count(2)
        assert etcd_client.get(key).value == after.encode()
    expect(value(console)).not_to_contain_text("new")
    console.get_by_role("button", name="Show more of the value").click()
    expect(value(console)).to_contain_text("new")


def test_keys_are_read_without_a_quorum(etcd_cluster, new_page):
    survivor, others = etcd_cluster.leader(), etcd_cluster.followers()
    with Client(survivor.url) as client:
        client.put("app/key", "stored")
    for member in others:
        etcd_cluster.kill(member)
    page = new_page()
    page.goto(f"{survivor.url}/console/#/keys?key=app/key")
    expect(value(page)).to_have_text("stored")
    expect(row(page, "app/")).to_contain_text("1")
    expect(page.get_by_text("No quorum has confirmed these keys")).to_be_visible()
    page.get_by_label("Contains").fill("key")
    page.get_by_role("button", name="Show").click()
    expect(page.get_by_role("option", name="app/key")).to_be_visible()

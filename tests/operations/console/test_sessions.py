"""Nothing of a session outlives it, and only the serving member can end it."""

import json
import re
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest

from etcdpy.client import Client, prefix
from tests.operations.console.keys_view import open_key, review_edit, start_editing, value
from tests.support.console import PASSWORD, enable_auth, expect, read_token, sign_in
from tests.support.waiting import eventually

pytestmark = [pytest.mark.land, pytest.mark.etcd("--bcrypt-cost=4")]
SECRET = "alice's secret"


@pytest.fixture
def root(etcd, etcd_client):
    """A client of root. alice may read and write below `/allowed/`, and bob may do nothing."""
    etcd_client.put("/allowed/a", SECRET)
    etcd_client.user_add("bob", PASSWORD)
    enable_auth(etcd_client)
    with etcd.client(user="root", password=PASSWORD) as client:
        client.role_grant_permission("reader", "readwrite", prefix("/allowed/"))
        yield client


@pytest.fixture
def page(root, etcd, new_page):
    """The console of alice, which shows her secret."""
    page = without_checks(new_page())
    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/a")
    sign_in(page, "alice")
    expect(value(page)).to_have_text(SECRET)
    return page


def without_checks(page):
    """Keep the page from checking its token by itself, so that the test decides which request is rejected."""
    page.route(re.compile("/console/session(/extend)?$"), lambda route: route.fulfill(json={"is_root": True}))
    return page


def end_token(root, user="alice"):
    """Make the member forget a user's token, as it does when the token expires."""
    root.user_change_password(user, PASSWORD)


def end_token_at(page, root, text):
    """End alice's token when a request has this text. Any earlier, a late read could open the prompt."""
    pending = [end_token]

    def handle(route):
        if text in route.request.post_data and pending:
            pending.pop()(root)
        route.continue_()

    page.route("**/v3/kv/*", handle)


def answer(page, user, *, discards=False):
    """Sign in as a user after the prompt has appeared, or cancel it for None. `discards` gives up a draft."""
    expect(page.get_by_text("You are no longer signed in.")).to_be_visible()
    assert SECRET not in page.content()
    if user is None:
        page.get_by_role("dialog", name="Sign in").get_by_role("button", name="Cancel").click()
    else:
        sign_in(page, user)
    if discards:
        page.get_by_role("button", name="Discard").click()
    label = "Sign in" if user is None else f"Sign out {user}"
    expect(page.get_by_role("banner").get_by_role("button", name=label)).to_be_visible()
    expect(page.get_by_role("dialog", name="Sign in")).to_have_count(0)


def open_editor(page):
    start_editing(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    return page.get_by_role("dialog", name="Edit").get_by_label("Value")


@pytest.fixture
def clocked(root, etcd, new_page):
    """Like `page`, but it checks its token, by Playwright's clock."""
    page = new_page()
    page.clock.install()
    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/a")
    sign_in(page, "alice")
    expect(page.get_by_text("version 1, shown above")).to_be_visible()
    expect(page.get_by_text("1 key")).to_be_visible()
    return page


@pytest.mark.etcd("--bcrypt-cost=4", "--auth-token-ttl=3600")
def test_typing_and_a_watch_in_a_hidden_tab_keep_the_token(root, etcd, new_page):
    page = new_page()
    page.clock.install()
    page.goto(f"{etcd.url}/console/#/watch?prefix=/allowed/")
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true})")
    with page.expect_response("**/v3/auth/authenticate") as login:
        sign_in(page, "alice")
    headers = {"Authorization": login.value.json()["token"]}
    expect(page.get_by_text("Watching from revision")).to_be_visible()
    with page.expect_request(lambda request: (request.post_data or "").endswith('"count_only":true}')):
        page.clock.fast_forward(5000)

    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/a")
    expect(page.get_by_text("version 1, shown above")).to_be_visible()
    expect(page.get_by_text("1 key")).to_be_visible()
    area = open_editor(page)
    typed_at = time.monotonic()

    def is_extended():
        area.press("x")
        page.clock.fast_forward(5000)
        left = page.request.post(f"{etcd.url}/console/session", headers=headers).json()["seconds_left"]
        return 3600 - left < time.monotonic() - typed_at

    eventually(is_extended)


def test_a_draft_waits_for_its_author(clocked, root):
    page = clocked
    area = open_editor(page)
    area.fill("draft")
    end_token(root)
    page.clock.fast_forward(5000)
    prompt = page.get_by_role("dialog", name="Sign in")
    expect(prompt).to_be_visible()
    # With a clock that stands still, a slow machine cannot make a pause in the typing.
    page.clock.pause_at(page.evaluate("Date.now() / 1000") + 60)
    page.keyboard.type("more\ttext\n")
    page.clock.resume()
    assert [field.input_value() for field in prompt.locator("input").all()] == ["alice", ""]
    question = page.get_by_role("dialog", name="Discard the unsaved changes?")
    for leave in (lambda: page.keyboard.press("Escape"), lambda: sign_in(page, "root")):
        leave()
        expect(question).to_contain_text("sign in as alice")
        assert page.locator("textarea").count() == 0
        assert "/allowed/" not in page.content()
        page.keyboard.press("Escape")
    sign_in(page, "alice")
    expect(area).to_be_focused()
    page.keyboard.type(" continued")
    page.get_by_role("button", name="Review").click()
    page.get_by_role("button", name="Save").click()
    expect(value(page)).to_have_text("draft continued")


@pytest.mark.release
def test_a_draft_survives_the_enabling_of_authentication(console, etcd_client):
    etcd_client.put("k", "old")
    dialog = review_edit(console, "k", "draft")
    enable_auth(etcd_client)
    dialog.get_by_role("button", name="Save").click()
    sign_in(console, "root")
    expect(value(console)).to_have_text("draft")
    expect(console.get_by_role("button", name="Sign out root")).to_be_visible()


@pytest.mark.release
@pytest.mark.parametrize("successor", [None, "bob"])
def test_a_value_ends_with_its_session(page, root, successor):
    end_token_at(page, root, '"limit":100}')
    page.get_by_role("button", name="Download as JSON").click()
    page.get_by_role("dialog").get_by_role("button", name="Download").click()
    answer(page, successor)
    expect(page.get_by_role("button", name="Try again")).to_be_visible()
    expect(page.locator("dialog")).to_have_count(0)
    assert SECRET not in page.content()
    assert "/allowed/" not in page.url + page.content()


@pytest.mark.release
def test_signing_out_clears_the_address(page):
    page.get_by_role("button", name="Sign out alice").click()
    expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()
    assert page.url.endswith("#/keys")


@pytest.mark.release
def test_an_idle_page_is_cleared_when_its_token_ends(clocked, root):
    page = clocked
    end_token(root)
    page.clock.fast_forward(5000)
    answer(page, None)
    assert SECRET not in page.content()


@pytest.mark.release
@pytest.mark.etcd("--bcrypt-cost=4", "--auth-token-ttl=3600")
def test_a_check_does_not_extend_the_token(root, etcd):
    with closing(HTTPConnection(etcd.host, etcd.port, timeout=60)) as connection:
        token = read_token(connection, "alice")
        left = []
        for _ in range(20):
            connection.request("POST", "/console/session", "{}", {"Authorization": token})
            left.append(json.load(connection.getresponse())["seconds_left"])
    assert left == sorted(left, reverse=True)
    assert left[-1] < left[0] <= 3600


@pytest.mark.release
@pytest.mark.parametrize("successor", ["alice", "root"])
def test_only_its_author_continues_a_change(page, root, successor):
    dialog = review_edit(page, "/allowed/a", "typed by alice")
    end_token_at(page, root, '"compare"')
    dialog.get_by_role("button", name="Save").click()
    answer(page, successor, discards=successor == "root")
    if successor == "root":
        expect(page.get_by_role("alert")).to_contain_text("The session has ended. Nothing was changed.")
        open_key(page, "/allowed/a")
    stored = "typed by alice" if successor == "alice" else SECRET
    expect(value(page)).to_have_text(stored)
    expect(page.locator("dialog")).to_have_count(0)
    assert root.get("/allowed/a").value == stored.encode()


@pytest.mark.release
def test_a_watch_ends_with_its_session(page, root, etcd):
    with page.expect_websocket() as opened:
        page.goto(f"{etcd.url}/console/#/watch?prefix=/allowed/&revision=1")
    expect(page.get_by_role("row")).to_contain_text(SECRET)
    with opened.value.expect_event("close"):
        end_token(root)
    answer(page, "bob")
    expect(page.get_by_role("note")).to_contain_text("do not give you access")
    assert SECRET not in page.content()


@pytest.mark.parametrize("kind", [pytest.param("simple", marks=pytest.mark.release), "jwt"])
def test_a_page_without_a_network_is_cleared_when_its_token_expires(etcd_servers, new_page, tmp_path, kind):
    (tmp_path / "key").write_text("k" * 32)
    jwt = f"--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={tmp_path / 'key'}"
    with etcd_servers.single("--bcrypt-cost=4", jwt if kind == "jwt" else "--auth-token-ttl=3600") as etcd:
        with etcd.client() as client:
            client.put("/allowed/a", SECRET)
            enable_auth(client)
        page = new_page()
        page.clock.install()
        page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/a")
        sign_in(page, "alice")
        expect(page.get_by_text("version 1, shown above")).to_be_visible()
        area = open_editor(page)
        area.fill("draft")
        page.context.set_offline(True)
        page.clock.fast_forward("55:00")
        assert SECRET in page.content()
        page.clock.fast_forward("05:10")
        assert SECRET not in page.content()
        page.context.set_offline(False)
        answer(page, "alice")
        expect(area).to_have_value("draft")
        expect(value(page).first).to_have_text(SECRET)
        page.close()


@pytest.mark.release
def test_edit_mode_ends_with_its_session(page):
    start_editing(page)
    page.get_by_role("button", name="Sign out alice").click()
    sign_in(page, "root")
    expect(page.get_by_role("treeitem", name="/allowed/")).to_be_visible()
    expect(page.get_by_role("switch", name="Edit")).not_to_be_checked()
    expect(page.get_by_role("button", name="New key")).to_have_count(0)


@pytest.mark.release
def test_the_list_of_users_ends_with_its_session(root, etcd, new_page):
    root.user_add("admin", PASSWORD)
    root.user_grant_role("admin", "root")
    page = without_checks(new_page())
    page.goto(f"{etcd.url}/console/#/users")
    sign_in(page, "admin")
    start_editing(page)
    expect(page.get_by_role("region", name="All roles")).to_contain_text("alice")
    page.get_by_role("button", name="Add role").click()
    page.get_by_label("Role name").fill("new")
    end_token(root, "admin")
    page.get_by_role("dialog").get_by_role("button", name="Add").click()
    answer(page, "bob")
    expect(page.get_by_role("heading", name="User bob")).to_be_visible()
    expect(page.get_by_role("link", name="alice")).to_have_count(0)
    assert "new" not in root.role_list()


@pytest.mark.release
def test_a_stale_jwt_ends_the_session(etcd_servers, new_page, tmp_path):
    (tmp_path / "key").write_text("k" * 32)
    flag = f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path / 'key'}"
    with etcd_servers.single("--bcrypt-cost=4", flag) as etcd:
        with etcd.client() as client:
            client.put("/allowed/a", SECRET)
            enable_auth(client)
        page = new_page()
        page.goto(f"{etcd.url}/console/#/watch?prefix=/allowed/&revision=1")
        sign_in(page, "alice")
        with etcd.client(user="root", password=PASSWORD) as root:
            for number, successor in enumerate(("alice", None)):
                expect(page.get_by_role("row")).to_contain_text(SECRET)
                root.role_add(f"role {number}")  # any change of accounts makes all JWTs stale
                answer(page, successor)
        expect(page.get_by_role("alert")).to_contain_text("You are not signed in.")
        assert SECRET not in page.content()
        page.close()


@pytest.mark.release
def test_the_jwt_of_a_deleted_user_is_no_session(etcd_servers, tmp_path):
    (tmp_path / "key").write_text("k" * 32)
    flag = f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path / 'key'}"
    with etcd_servers.single("--bcrypt-cost=4", flag) as etcd:
        with etcd.client() as client:
            enable_auth(client)
        token = read_token(HTTPConnection(etcd.host, etcd.port, timeout=60), "alice")

        def status(name):
            with closing(HTTPConnection(etcd.host, etcd.port, timeout=60)) as connection:
                connection.request("POST", f"/console/{name}", "{}", {"Authorization": token})
                return connection.getresponse().status

        with etcd.client(user="root", password=PASSWORD) as root:
            root.role_add("unrelated")
            assert status("session") == 200
            root.user_delete("alice")
        for name in ("session", "activity", "findings", "members/1/maintenance/status"):
            assert status(name) == 401


@pytest.mark.release
def test_a_member_that_has_forgotten_the_token_is_still_shown(etcd_cluster, new_page):
    serving, (restarted, _) = etcd_cluster.leader(), etcd_cluster.followers()
    with Client(serving.url) as client:
        client.put("k", "v")
        enable_auth(client)
    page = new_page()
    page.goto(f"{serving.url}/console/#/keys?key=k")
    sign_in(page, "root")
    expect(value(page)).to_have_text("v")
    etcd_cluster.stop_member(restarted)
    etcd_cluster.start_member(restarted)
    page.get_by_role("link", name="Cluster").click()
    expect(page.get_by_role("row", name=f"{restarted.name} {restarted.url}")).to_contain_text("Term")
    expect(page.get_by_text("3 of 3 voting members work.")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)


@pytest.mark.release
def test_a_password_needs_consent_without_tls(root, etcd, new_page):
    # The browser trusts every loopback address.
    page = new_page()
    page.add_init_script("Object.defineProperty(window, 'isSecureContext', {value: false})")
    logins = []
    page.on("request", lambda request: logins.append(1) if "authenticate" in request.url else None)
    page.goto(f"{etcd.url}/console/")
    open_key(page, "/allowed/a")
    sign_in(page, "alice")
    page.get_by_label("Send it unencrypted").check()
    assert not logins
    sign_in(page, "alice")
    expect(value(page)).to_have_text(SECRET)

"""Every request of the console is refused for people who have no right to it.

Somebody uses all views as root. Before each request reaches the server, the same request is sent without a
token, and with that of alice, who may only read keys that start with `/allowed/`. The requests concern other
keys, so the server has to refuse them, unless etcd allows the method to every user.

When the console calls a new method, the test fails until the method is in `RIGHTS` and one of the functions
below uses it.
"""

import http.client
import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

import etcdpy.operations.console
from etcdpy.api.rpc.http.gateway_routes import ROUTES
from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.console import PASSWORD, enable_auth, read_token, sign_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from playwright.sync_api import Page, Route

    from etcdpy.testing.servers import Cluster

pytestmark = pytest.mark.release

# Who is allowed to call a method, by etcd's rules. The console's own methods follow those of the gateway.
EVERYBODY = "everybody, without a token"
USERS = "every user"
PERMITTED = "users with a permission for its keys, or the role root"
RIGHTS = {
    "activity": USERS,
    "auth/authenticate": EVERYBODY,
    "auth/disable": PERMITTED,
    "auth/enable": PERMITTED,
    "auth/role/add": PERMITTED,
    "auth/role/delete": PERMITTED,
    "auth/role/get": PERMITTED,
    "auth/role/grant": PERMITTED,
    "auth/role/list": PERMITTED,
    "auth/role/revoke": PERMITTED,
    "auth/status": EVERYBODY,
    "auth/user/add": PERMITTED,
    "auth/user/changepw": PERMITTED,
    "auth/user/delete": PERMITTED,
    "auth/user/get": PERMITTED,
    "auth/user/grant": PERMITTED,
    "auth/user/list": PERMITTED,
    "auth/user/revoke": PERMITTED,
    "cluster/member/list": USERS,
    "findings": USERS,
    "kv/compaction": PERMITTED,
    "kv/range": PERMITTED,
    "kv/txn": PERMITTED,
    "lease/grant": USERS,
    "lease/leases": PERMITTED,
    "lease/revoke": PERMITTED,
    "lease/timetolive": PERMITTED,
    "maintenance/alarm": PERMITTED,
    "maintenance/defragment": PERMITTED,
    "maintenance/snapshot": PERMITTED,
    "maintenance/status": USERS,
    "maintenance/transfer-leadership": PERMITTED,
    "password": PERMITTED,
    "session": USERS,
    "session/extend": USERS,
    "top": PERMITTED,
    "usage": PERMITTED,
    "versions": PERMITTED,
    "watch": PERMITTED,
}
# Leases with a key. Other leases are free for everybody.
LEASES = (77, 78)
REFUSALS = re.compile("permission denied|user name is empty|invalid auth token")
CALLS = re.compile(r"/v3/|/console/[^.]+$")


class Replay:
    """Sends each request of a page as other people first.

    Attributes:
        methods: the called methods.
        failures: the requests that were allowed to the wrong people, or refused to the right ones.
    """

    def __init__(self, page: Page, address: str, alice: str) -> None:
        self.methods: set[str] = set()
        self.failures: list[str] = []
        self._address = address
        self._alice = alice
        page.route(CALLS, self._handle)
        page.on(
            "websocket", lambda socket: socket.on("framesent", lambda text: self._check(socket.url, text))
        )

    def _handle(self, route: Route) -> None:
        self._check(route.request.url, route.request.post_data or "")
        route.continue_()

    def _check(self, url: str, body: str) -> None:
        path = url.partition(self._address)[2]
        method = re.sub("^/(v3|console(/members/[0-9]+)?)/", "", path)
        if "auth/disable" in self.methods:  # the page reloads its lists, which everybody may read now
            return
        if method == "lease/timetolive" and "lease/revoke" in self.methods:  # the keys may be gone
            return
        self.methods.add(method)
        right = RIGHTS.get(method, "nobody, because it is not in the table")
        if right == PERMITTED and is_free(json.loads(body)):
            right = USERS
        expected = (right == EVERYBODY, right in (EVERYBODY, USERS))
        allowed = (self._is_allowed(path, body, ""), self._is_allowed(path, body, self._alice))
        if allowed != expected:
            self.failures.append(
                f"{path} {body} is for {right}, but is allowed {allowed} (without token, to alice)"
            )

    def _is_allowed(self, path: str, body: str, token: str) -> bool:
        connection = http.client.HTTPConnection(self._address, timeout=60)
        headers = {"Content-Type": "application/json"} | ({"Authorization": token} if token else {})
        connection.request("POST", path, body, headers)
        # The first message of a stream says whether it was refused.
        line = connection.getresponse().readline().decode()
        connection.close()
        return REFUSALS.search(line) is None


def is_free(request: dict[str, Any]) -> bool:
    """Return whether a request concerns the user alice, her role, or a lease without keys."""
    return request in ({"name": "alice"}, {"role": "reader"}) or int(request.get("ID", 77)) not in LEASES


def use_keys(page: Page) -> None:
    """Read, search, create, change, restore and delete keys below `/secret/`."""
    dialog = page.get_by_role("dialog")
    page.get_by_role("treeitem", name="/secret/").click()
    page.get_by_role("treeitem", name="a", exact=True).click()
    page.get_by_role("button", name="Edit", exact=True).click()
    dialog.get_by_label("Value").fill("changed")
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Compare with").last.click()
    page.get_by_role("button", name="Restore this version").click()
    dialog.get_by_role("button", name="Save").click()
    page.get_by_label("Value", exact=True).filter(has_text="first").wait_for()
    page.get_by_role("button", name="Delete", exact=True).click()
    dialog.get_by_role("button", name="Delete").click()
    page.get_by_text("Deleted.").wait_for()

    page.get_by_label("Prefix").fill("/secret/")
    page.get_by_label("Contains").fill("b")
    page.get_by_role("button", name="Show").click()
    page.get_by_role("option", name="/secret/b").wait_for()
    page.get_by_label("Contains").fill("")
    page.get_by_role("button", name="Show").click()
    page.get_by_role("treeitem", name="b", exact=True).wait_for()
    page.get_by_role("button", name="Delete this prefix").click()
    dialog.get_by_label("to confirm").fill("/secret/")
    dialog.get_by_role("button", name="Delete").click()
    page.get_by_text("Deleted 1 key.").wait_for()


def use_watch(page: Page) -> None:
    """Watch all keys."""
    page.get_by_text("Watching from revision").wait_for()


def use_leases(page: Page) -> None:
    """Revoke a lease with a key and grant another."""
    dialog = page.get_by_role("dialog")
    page.get_by_role("row", name=f"{LEASES[0]:x}").click()
    page.get_by_role("button", name="Revoke").click()
    dialog.get_by_role("button", name="Revoke").click()
    page.get_by_role("button", name="New lease").click()
    dialog.get_by_role("button", name="Create").click()
    page.get_by_text("No key has this lease").wait_for()


def use_top(page: Page) -> None:
    """Count the traffic once."""
    page.get_by_role("region", name="Members").wait_for()
    page.get_by_label("Pause").check()


def use_usage(page: Page) -> None:
    """Scan all keys."""
    page.get_by_role("region", name="Prefixes").wait_for()


def use_cluster(page: Page) -> None:
    """Do the maintenance, and disarm the alarm that would stop the changes of the other views."""
    page.evaluate("window.showSaveFilePicker = undefined")
    for opener, label in (
        ("Disarm NOSPACE", "Disarm"),
        ("Compact the history", "Compact"),
        ("Defragment", "Defragment"),
        ("Make leader", "Make leader"),
        ("Download a snapshot", "Download"),
    ):
        page.get_by_role("button", name=opener).first.click()
        page.get_by_role("dialog").get_by_role("button", name=label).click()
        page.get_by_role("dialog").wait_for(state="detached")


def use_users(page: Page) -> None:
    """Add, change and delete a user and a role, and disable and enable authentication."""
    dialog = page.get_by_role("dialog")

    def submit(opener: str, label: str, fields: dict[str, str]) -> None:
        page.get_by_role("button", name=opener).click()
        for name, value in fields.items():
            dialog.get_by_label(name, exact=True).fill(value)
        dialog.get_by_role("button", name=label, exact=True).click()
        dialog.wait_for(state="detached")

    passwords = {"New password": "new", "Repeat the password": "new"}
    submit("Add role", "Add", {"Role name": "writer"})
    submit("Grant permission", "Grant", {"Prefix": "/secret/"})
    submit("Revoke", "Revoke", {})
    page.get_by_role("link", name="All users and roles").click()
    submit("Add user", "Add", {"User name": "bob", **passwords})
    submit("Change password", "Change", passwords)
    page.get_by_role("button", name="Grant role").click()
    dialog.get_by_role("combobox").select_option("reader")
    dialog.get_by_role("button", name="Grant").click()
    submit("Revoke role", "Revoke", {})
    # The page only offers to enable authentication while it believes that it is disabled.
    page.route("**/v3/auth/status", lambda route: route.fulfill(json={}))
    submit("Delete user", "Delete", {})
    submit("Enable authentication", "Enable", {"Password of root": PASSWORD})
    page.unroute("**/v3/auth/status")
    page.get_by_role("link", name="writer").click()
    submit("Delete role", "Delete", {})
    submit("Disable authentication", "Disable", {"Type disable to confirm": "disable"})


VIEWS: dict[str, Callable[[Page], None]] = {
    "Cluster": use_cluster,
    "Keys": use_keys,
    "Watch": use_watch,
    "Leases": use_leases,
    "Usage": use_usage,
    "Top": use_top,
    "Users": use_users,
}


@pytest.mark.etcd("--bcrypt-cost=4")
def test_requests_are_refused_without_the_right(etcd_cluster: Cluster, new_page: Callable[..., Page]) -> None:
    member = etcd_cluster.members[0]
    with etcd_cluster.client() as client:
        client.put("/secret/a", "first")
        client.put("/secret/b", "second")
        for lease_id in LEASES:
            client.put(f"/lease/{lease_id}", "", lease=client.lease(1000, id=lease_id))
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE)
        client.call(rpcs.ALARM, alarm)
        enable_auth(client)
    page = new_page()
    alice = read_token(http.client.HTTPConnection(member.endpoint, timeout=60), "alice")
    replay = Replay(page, member.endpoint, alice)
    page.goto(member.url)
    sign_in(page, "root")
    page.get_by_label("Edit").check()
    links = page.get_by_role("navigation").get_by_role("link")
    assert set(links.all_inner_texts()) == set(VIEWS)
    for name, use in VIEWS.items():
        links.filter(has_text=name).click()
        use(page)
    page.unroute_all(behavior="wait")
    assert not replay.failures, "\n".join(replay.failures)
    assert replay.methods == methods_in_sources()
    assert replay.methods == set(RIGHTS)


def methods_in_sources() -> set[str]:
    """Return the names of all methods that the files of the console contain."""
    files = (Path(etcdpy.operations.console.__file__).parent / "static").rglob("*.js")
    code = "".join(file.read_text() for file in files)
    known = {path for paths in ROUTES.values() for path in paths}
    return known & set(re.findall(r'"(?:\.\./v3/)?([\w/-]+)"', code)) | set(
        re.findall(r'callConsole\("([\w/]+)"', code)
    )

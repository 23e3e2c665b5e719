"""What teams and their operators use: accounts with open watches, `top`, `usage`, and the tools for files.

A row that runs `etcdpyctl` counts its CPU time too. etcd has no such commands, so only its growth is judged.
"""

import json
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPConnection

from benchmarks.key_files import PROGRAM
from etcdpy.client import rpcs
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.load import TOP
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
from tests.support.client import Client, WatchStream
from tests.support.programs import clean_environment

from .crowds import crowd_on, watch_request
from .scene import PREFIX, PREFIX_END, WAIT_SECONDS_MAX, Scene, key, put, wait_for_events, wait_for_responses
from .sizes import Quantity, Work, enable_auth, grant_roles

# The roles and the users of a file for `auth apply`.
Access = tuple[dict[str, list[int]], dict[str, list[str]]]
WITHDRAWALS = 10
V2_LOGIN = {"Authorization": "Basic cm9vdDpwYXNzd29yZA=="}


def run_tool(scene: Scene, *arguments: str) -> None:
    command = (*PROGRAM, f"--endpoints={scene.server.endpoint}", "--command-timeout=5m", *arguments)
    subprocess.run(command, stdout=subprocess.DEVNULL, env=clean_environment(), check=True)


def write_file(scene: Scene, name: str, text: str) -> str:
    path = scene.server.directory / name
    path.write_text(text)
    return str(path)


def grant_keys(role: str, start: bytes, end: bytes = b"") -> pb.AuthRoleGrantPermissionRequest:
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=auth_pb2.Permission(key=start, range_end=end))


def watching_teams(route: str, scene: Scene, size: int) -> list[WatchStream]:
    """Give each team a user, a role and a watch of its own key. The scene's client becomes root."""
    names = [f"team-{number}" for number in range(size)]
    scene.call_all(pb.AuthUserAddRequest(name=name, password="password") for name in names)
    scene.call_all(pb.AuthRoleAddRequest(name=name) for name in names)
    scene.call_all(pb.AuthUserGrantRoleRequest(user=name, role=name) for name in names)
    scene.call_all(grant_keys(name, start) for n, name in enumerate(names) for start in (key(n), b"old"))
    enable_auth(scene)
    scene.client.log_in("root", "password")
    client = scene.stack.enter_context(
        Client((scene.start_proxy() if route == "proxy" else scene.server).endpoint)
    )
    streams = []
    for number, name in enumerate(names):
        streams.append(client.log_in(name, "password").watch_stream())
        scene.stack.callback(streams[-1].close)
        streams[-1].create(key=key(number))
        wait_for_responses(streams[-1], 1)
    return streams


def team_changes(route: str, scene: Scene, size: int) -> Work:
    """Each team loses a permission that its watch does not need, one after the other as in `auth apply`."""
    streams = watching_teams(route, scene, size)

    def work() -> None:
        for number in range(size):
            scene.call(pb.AuthRoleRevokePermissionRequest(role=f"team-{number}", key=b"old"))
        scene.fill(size)
        for stream in streams:
            wait_for_events(stream, 1)

    return work


def checked_watches(scene: Scene, size: int) -> Work:
    """A user with many watches loses some roles that they do not need."""
    grant_roles(scene, 1 + WITHDRAWALS)
    scene.call(grant_keys(f"role-{WITHDRAWALS}", PREFIX, PREFIX_END))
    enable_auth(scene)
    scene.client.log_in("user", "password")
    stream = scene.watch(size)
    scene.client.log_in("root", "password")

    def work() -> None:
        for number in range(WITHDRAWALS):
            scene.call(pb.AuthUserRevokeRoleRequest(name="user", role=f"role-{number}"))
            scene.client.put(key(0))
            wait_for_events(stream, size)

    return work


def key_history(scene: Scene, size: int) -> Work:
    """Watch one key from its first version, which other keys' writes follow."""
    scene.call_all(pb.PutRequest(key=key(number % 2)) for number in range(2 * size))
    crowd = crowd_on("grpc", scene)
    requests = [watch_request(key=key(0), start_revision=1)]
    return lambda: (crowd.send(rpcs.WATCH, requests), crowd.wait_for_events(size))


def top(scene: Scene, size: int) -> Work:
    """Count while each of many prefixes has a watcher and gets a put."""
    names = [key(number) + b"/name" for number in range(size)]
    crowd = crowd_on("grpc", scene)
    crowd.send(rpcs.WATCH, [watch_request(key=name) for name in names])
    crowd.wait_for_responses()
    request = TopRequest(duration_ms=size, depth=2, separator=b"/")

    def work() -> None:
        with ThreadPoolExecutor() as pool:
            count = pool.submit(scene.client.stream, TOP, request, TopResponse)
            scene.call_all(pb.PutRequest(key=name) for name in names)
            crowd.wait_for_events(1)
            if not isinstance(count.result(), list):
                raise RuntimeError(f"top has failed: {count.result()}")

    return work


def v2_logins(scene: Scene, size: int) -> Work:
    """Write v2 keys with root's password."""
    enable_auth(scene)
    connection = HTTPConnection(scene.server.endpoint, timeout=WAIT_SECONDS_MAX)
    scene.stack.callback(connection.close)

    def work() -> None:
        for number in range(size):
            connection.request("PUT", f"/v2/keys/{number}?value=v", headers=V2_LOGIN)
            response = connection.getresponse()
            if b'"set"' not in (body := response.read()):
                raise RuntimeError(f"unexpected response: {body!r}")

    return work


def put_all(scene: Scene, names: list[bytes]) -> int:
    """Write keys in one transaction, and return its revision."""
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=name, value=name)) for name in names]
    return scene.call(pb.TxnRequest(success=puts)).header.revision


def usage(scene: Scene, size: int) -> Work:
    put_all(scene, [key(number) + b"/name" for number in range(size)])
    return partial(run_tool, scene, "usage", PREFIX.decode())


def dump_long_prefix(scene: Scene, size: int) -> Work:
    prefix = b"p" * 1100 + b"/"
    for first in range(0, size, 1000):
        put_all(scene, [prefix + key(number) for number in range(first, min(first + 1000, size))])
    return partial(run_tool, scene, "dump", prefix.decode())


def apply_aliases(scene: Scene, size: int) -> Work:
    lines = ["base: &base {host: db, port: 1}", *(f"app{n}: {{<<: *base, port: {n}}}" for n in range(size))]
    path = write_file(scene, "tree.yaml", "\n".join(lines))
    return partial(run_tool, scene, "apply", path, "--format=tree", "--dest-prefix=/apps/", "--yes")


def revert_spans(scene: Scene, size: int) -> Work:
    """Revert every second revision of a prefix. Each of them has also deleted a key elsewhere."""
    revisions = []
    put_all(scene, [b"other/%d" % number for number in range(size)])
    for number in range(size):
        deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"other/%d" % number))
        revisions.append(scene.call(pb.TxnRequest(success=[put(number), deletion])).header.revision)
        scene.client.put(key(size + number))
    spans = ",".join(map(str, revisions))
    return partial(run_tool, scene, "rollback", PREFIX.decode(), "--prefix", f"--revert={spans}", "--yes")


def write_access(scene: Scene, access: Access) -> str:
    roles, users = access
    content = {
        "roles": {
            role: [{"allow": "read", "prefix": f"/service{number}/"} for number in numbers]
            for role, numbers in roles.items()
        },
        "users": {user: {"roles": held} for user, held in users.items()},
    }
    return write_file(scene, "access.json", json.dumps(content))


def new_teams(scene: Scene, size: int) -> Work:
    """Create teams from a file, and dump them."""
    path = write_access(
        scene, ({f"r{n}": [n] for n in range(size)}, {f"u{n}": [f"r{n}"] for n in range(size)})
    )
    return lambda: (run_tool(scene, "auth", "apply", path, "--yes"), run_tool(scene, "auth", "dump"))


def split_role(size: int, *, is_new: bool) -> Access:
    """A role gets more prefixes, while half of its users move to one that has them all."""
    roles = {"dev": list(range(size if is_new else size // 2)), "ops": list(range(size))}
    return roles, {f"u{n}": ["ops" if is_new and n % 2 else "dev"] for n in range(size)}


def shift_roles(size: int, *, is_new: bool) -> Access:
    """Each user keeps its prefix, but through the next role. So each step has to wait for another."""
    return {f"r{n + is_new}": [n] for n in range(size)}, {f"u{n}": [f"r{n + is_new}"] for n in range(size)}


def plan(access: Callable[..., Access], scene: Scene, size: int) -> Work:
    run_tool(scene, "auth", "apply", write_access(scene, access(size, is_new=False)), "--yes")
    return partial(
        run_tool, scene, "auth", "apply", write_access(scene, access(size, is_new=True)), "--dry-run"
    )


TEAMS = {
    "team-changes-grpc": Quantity(partial(team_changes, "grpc"), 30),
    # etcd's proxy stops answering before 300 of these streams have their watch.
    "team-changes-proxy": Quantity(partial(team_changes, "proxy"), 30, has_reference=False),
    "checked-watches": Quantity(checked_watches, 300),
    "key-history": Quantity(key_history, 300),
    "top": Quantity(top, 300, has_reference=False),
    "v2-logins": Quantity(v2_logins, 100, has_reference=False, flags=("--enable-v2",)),
    "tool-usage": Quantity(usage, 5000, has_reference=False),
    "tool-dump-long-prefix": Quantity(dump_long_prefix, 1000, has_reference=False),
    "tool-apply-aliases": Quantity(apply_aliases, 1000, has_reference=False),
    "tool-revert-spans": Quantity(revert_spans, 200, has_reference=False),
    "tool-auth-teams": Quantity(new_teams, 50, has_reference=False),
    "tool-auth-split-role": Quantity(partial(plan, split_role), 60, has_reference=False),
    "tool-auth-shift-roles": Quantity(partial(plan, shift_roles), 60, has_reference=False),
}

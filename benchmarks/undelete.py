"""Measures `etcdpyctl kube` after the deletion of one namespace among ten.

    python -m benchmarks.undelete [--objects 100000] [--server etcdpy|etcd] [--span] [--write] [--save NAME]

One member runs with its default flags, and etcdpy also with a backup. The objects have about 2 kB, a tenth of
them are JSON, and more than half have an owner. The history begins just before the deletion, as it does under
an API server. The previews are dry runs. With --write, a last run creates the objects.

With --span, the objects are deleted before their namespace, and --revisions selects them. That is its worst
case: there are thousands of rows, and the cluster-scoped one could have dependents in any namespace.
"""

import argparse
import json
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.client import Client, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.ctl.kube_objects import CRD, SHOP, SYSTEM, Stored, service
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .key_files import run
from .tools import machine, save

if TYPE_CHECKING:
    from collections.abc import Iterable

NAMESPACES = ("shop", *(f"shop{number}" for number in range(1, 10)))
APPLICATION_OBJECTS = 10
PADDING = {100: "x" * 1800}


def application(namespace: str, number: int) -> list[Stored]:
    """Return the objects of one application."""
    path = f"{namespace}/application-{number}"
    widget = Stored("Widget", path, spec={f"setting-{index}": "x" * 30 for index in range(40)})
    deployment = Stored("Deployment", path, (widget,), PADDING)
    return [
        widget,
        deployment,
        *(Stored("ReplicaSet", f"{path}-{index}", (deployment,), PADDING) for index in range(4)),
        Stored("Secret", path, (widget,), PADDING),
        Stored("ConfigMap", path, (), PADDING),
        Stored("ServiceAccount", path, (), PADDING),
        service(path, f"fd00::{NAMESPACES.index(namespace)}:{number:x}").but(status=PADDING),
    ]


def store(client: Client, objects: Iterable[Stored]) -> int:
    """Write the objects in one transaction, and return its revision."""
    request = pb.TxnRequest()
    for one in objects:
        request.success.add(request_put=pb.PutRequest(key=f"/registry/{one.key}".encode(), value=one.value))
    return client.call(rpcs.TXN, request).header.revision


def measure(
    server: Server, client: Client, directory: Path, count: int, url: str, *, writes: bool, is_span: bool
) -> dict[str, object]:
    """Return the costs of each command. `url` is that of the archive, or empty."""
    output, snapshot, costs = directory / "output", directory / "snapshot.db", {}
    numbers = range(count // len(NAMESPACES) // APPLICATION_OBJECTS)

    def undelete(name: str, *flags: str) -> None:
        costs[name] = run(server, output, "kube", "undelete", wanted, *flags)
        if f": {len(numbers) * APPLICATION_OBJECTS + 1:,} to create" not in output.read_text():
            raise RuntimeError(f"{name} has not found all objects")

    for number in numbers:
        store(client, (one for namespace in NAMESPACES for one in application(namespace, number)))
    client.compact(store(client, [SYSTEM, CRD, *(SHOP.but(path=name) for name in NAMESPACES)]))
    if not is_span:
        run(server, output, "snapshot", "save", str(snapshot))
    if url:
        run(server, output, "backup", "now")
    first = store(client, [SHOP if is_span else SHOP.marked])
    for one in (*(one for number in numbers for one in application("shop", number)), SHOP):
        client.delete(f"/registry/{one.key}")
    wanted = f"--revisions={first}-{store(client, [SYSTEM])}" if is_span else "namespace/shop"
    if is_span:
        run(server, output, "snapshot", "save", str(snapshot))
    costs["deleted"] = run(server, output, "kube", "deleted")
    undelete("preview", "--dry-run")
    client.compact(store(client, [SYSTEM]))
    undelete("preview_from_snapshot", "--dry-run", f"--from-snapshot={snapshot}")
    if url:
        costs["deleted_from_backup"] = run(
            server, output, "kube", "deleted", "--limit=1", f"--from-backup={url}"
        )
        undelete("preview_from_backup", "--dry-run", f"--from-backup={url}")
    if writes:
        undelete(
            "undelete_from_snapshot", "--yes", "--controller-manager-stopped", f"--from-snapshot={snapshot}"
        )
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--server", choices=("etcdpy", "etcd"), default="etcdpy")
    parser.add_argument("--span", action="store_true")
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    kind = candidate_kind("etcdpy") if options.server == "etcdpy" else reference_kind()
    with tempfile.TemporaryDirectory() as name:
        url = Path(name, "archive").as_uri() if options.server == "etcdpy" else ""
        with (
            Server(kind, Path(name), [f"--backup-url={url}"] if url else []) as server,
            Client(server.endpoint, timeout=60) as client,
        ):
            costs = measure(
                server, client, Path(name), options.objects, url, writes=options.write, is_span=options.span
            )
    result = {"machine": machine(), "server": options.server, "objects": options.objects, "commands": costs}
    print(json.dumps(result, indent=2))
    if options.save:
        save(options.save, result)


if __name__ == "__main__":
    main()

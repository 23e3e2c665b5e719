"""Measures `etcdpyctl auth apply` and `auth dump` on etcdpy and etcd, with a user and a role for each team.

    python -m benchmarks.access [--teams 1000] [--passwords] [--jwt] [--save access]

The last apply changes each role, while a client whose rights remain writes all the time.
"""

import argparse
import json
import secrets
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from etcdpy.client import Client, EtcdError
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .key_files import run
from .tools import machine, save

PASSWORD = "secret"


def write_access(path: Path, teams: int, shared: str, has_passwords: bool) -> None:
    """Write a file in which each team has its own prefix, and may read `shared`."""
    login = {"password_file": "password"}
    roles = {
        f"team{number}": [
            {"allow": "readwrite", "prefix": f"/team{number}/"},
            {"allow": "read", "key": shared},
        ]
        for number in range(teams)
    }
    users = {role: {"roles": [role], **(login if has_passwords or role == "team0" else {})} for role in roles}
    path.write_text(json.dumps({"roles": roles, "users": {"root": {"roles": ["root"], **login}, **users}}))


def measure(server: Server, teams: int, has_passwords: bool) -> dict[str, object]:
    """Return the seconds of each command, and what the client has noticed."""
    source, dumped, output = (server.directory / name for name in ("access.json", "dump.yaml", "output"))
    (server.directory / "password").write_text(PASSWORD)

    def auth(target: Path, *arguments: str) -> float:
        return run(server, target, f"--user=root:{PASSWORD}", "auth", *arguments)["seconds"]

    write_access(source, teams, "/old/", has_passwords)
    result: dict[str, object] = {"create_s": auth(output, "apply", str(source), "-y", "--allow-no-password")}
    auth(output, "enable")
    result["dump_s"] = auth(dumped, "dump")
    result["check_s"] = auth(output, "apply", str(dumped), "--check", "--prune")
    write_access(source, teams, "/new/", has_passwords)
    delays = []
    errors = []
    with Client(server.endpoint, user="team0", password=PASSWORD) as client, ThreadPoolExecutor() as pool:
        change = pool.submit(auth, output, "apply", str(source), "--yes")
        while not change.done():
            started = time.monotonic()
            try:
                client.put("/team0/key", "value")
            except EtcdError as error:
                errors.append(error.text)
            delays.append(time.monotonic() - started)
    noticed = {"puts": len(delays), "longest_put_s": round(max(delays), 2), "errors": errors}
    return result | {"change_s": change.result(), **noticed}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--teams", type=int, default=1000)
    parser.add_argument("--passwords", action="store_true", help="give each user a password to hash")
    parser.add_argument("--jwt", action="store_true", help="use JWTs, which each change makes stale")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    result = {
        "machine": machine(),
        "teams": options.teams,
        "passwords": options.passwords,
        "jwt": options.jwt,
    }
    for kind in (candidate_kind("etcdpy"), reference_kind()):
        with tempfile.TemporaryDirectory() as directory:
            key = Path(directory, "key")
            key.write_text(secrets.token_hex())
            flags = [f"--auth-token=jwt,sign-method=HS256,priv-key={key}"] if options.jwt else []
            with Server(kind, Path(directory), flags) as server:
                result[kind.name] = measure(server, options.teams, options.passwords)
    print(json.dumps(result, indent=2))
    if options.save:
        save(options.save, result)


if __name__ == "__main__":
    main()

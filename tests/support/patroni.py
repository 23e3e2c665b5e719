"""PostgreSQL nodes that are managed by Patroni, which stores its leader lock and configuration in etcd.

PostgreSQL refuses to run as root. If the tests run as root, each node runs in its own user namespace. There
it is an ordinary user that owns the files of the test.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml

from etcdpy.testing.ports import free_ports
from tests.support.waiting import eventually

from .programs import clean_environment

if TYPE_CHECKING:
    from types import TracebackType

SECONDS_MAX = 90.0
PASSWORD = "secret"  # of databases that exist for one test

# The shortest times that Patroni allows: ttl >= 20 and loop_wait + 2 * retry_timeout <= ttl.
DCS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3, "maximum_lag_on_failover": 1048576}


def postgresql_directory() -> Path | None:
    """Return the directory with the programs of the newest PostgreSQL, or None if it is not installed."""
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[4]))
    if installed:
        return installed[-1].parent
    on_path = shutil.which("initdb")
    return Path(on_path).resolve().parent if on_path else None


class PatroniNode:
    """A PostgreSQL server and its Patroni process. A context manager.

    `store` is the section of Patroni's configuration that says how to reach etcd.
    """

    def __init__(self, name: str, directory: Path, store: dict[str, Any], programs: Path) -> None:
        self.name = name
        self.directory = directory
        self.rest_port, self.sql_port = free_ports(2)
        self._store = store
        self._programs = programs
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        path = self.directory / "patroni.yml"
        path.write_text(yaml.safe_dump(self._configuration()))
        prefix = ["unshare", "--user", "--map-user=1000", "--map-group=1000"] if os.getuid() == 0 else []
        environment = {**clean_environment(), "PATH": f"{self._programs}:{os.environ['PATH']}"}
        with (self.directory / "patroni.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*prefix, sys.executable, "-m", "patroni", str(path)],
                cwd=self.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL with SIGKILL, as if the machine had failed."""
        assert self._process is not None, f"{self.name} is not running"
        self._process.kill()
        self._process.wait()
        self._process = None
        self._kill_postgresql(signal.SIGKILL)

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(20)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
            self._process = None
        self._kill_postgresql(signal.SIGQUIT)

    def _kill_postgresql(self, number: signal.Signals) -> None:
        try:
            pid = int((self.directory / "data" / "postmaster.pid").read_text().splitlines()[0])
            os.kill(pid, number)
        except FileNotFoundError, ProcessLookupError:
            return
        eventually(lambda: not Path(f"/proc/{pid}").exists() or _is_zombie(pid), SECONDS_MAX)

    def role(self) -> str:
        """Return the role that Patroni reports, such as `primary`. It is empty if the node does not run."""
        state = self.get_json("patroni")
        return str(state.get("role", "")) if state.get("state") in ("running", "streaming") else ""

    def cluster(self) -> dict[str, Any]:
        """Return Patroni's view of all nodes, which it reads from etcd."""
        return self.get_json("cluster")

    def get_json(self, path: str) -> dict[str, Any]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.rest_port}/{path}", timeout=5) as response:
                content: dict[str, Any] = json.load(response)
                return content
        except urllib.error.HTTPError as error:
            with error:
                return dict(json.load(error)) if path == "patroni" else {}
        except OSError, ValueError:
            return {}

    def post(self, path: str, body: dict[str, Any]) -> str:
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.rest_port}/{path}", json.dumps(body).encode(), method="POST"
        )
        with urllib.request.urlopen(request, timeout=60) as response:
            return str(response.read().decode())

    def sql(self, statement: str) -> str:
        """Run a statement with psql and return the rows.

        Raises:
            subprocess.CalledProcessError: the statement failed, or the server refused the connection.
        """
        result = subprocess.run(
            [
                str(self._programs / "psql"),
                f"host=127.0.0.1 port={self.sql_port} user=postgres password={PASSWORD} dbname=postgres",
                "-AtqXc",
                statement,
            ],
            capture_output=True,
            text=True,
            timeout=20,
            check=True,
        )
        return result.stdout.strip()

    def _configuration(self) -> dict[str, Any]:
        users = {
            "superuser": {"username": "postgres", "password": PASSWORD},
            "replication": {"username": "replicator", "password": PASSWORD},
        }
        return {
            "scope": "demo",
            "name": self.name,
            "restapi": _listen(self.rest_port),
            **self._store,
            "bootstrap": {"dcs": DCS, "initdb": [{"encoding": "UTF8"}, {"locale": "C"}]},
            "postgresql": {
                **_listen(self.sql_port),
                "data_dir": str(self.directory / "data"),
                "bin_dir": str(self._programs),
                "pgpass": str(self.directory / "pgpass"),
                "authentication": users,
                "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 md5", REPLICATION],
                "parameters": {
                    "unix_socket_directories": str(self.directory),
                    "shared_buffers": "16MB",
                    "fsync": "off",
                },
            },
        }

    def __enter__(self) -> PatroniNode:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()


REPLICATION = "host replication replicator 127.0.0.1/32 md5"


def _listen(port: int) -> dict[str, str]:
    return {"listen": f"127.0.0.1:{port}", "connect_address": f"127.0.0.1:{port}"}


def _is_zombie(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except FileNotFoundError:
        return True

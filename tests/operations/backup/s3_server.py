"""A real S3 server for tests: SeaweedFS on loopback, with made-up keys."""

import contextlib
import os
import subprocess
import tempfile

import pytest

from etcdpy.operations.backup.store import check_conditional_creation, open_store
from etcdpy.testing.ports import free_ports, keep_reserved
from tests.support.programs import conda_program
from tests.support.tiers import installed_program
from tests.support.waiting import eventually

ACCESS_KEY, SECRET_KEY = "made-up-access-key", "made-up-secret-key"
BUCKET = "backup"
PORTS = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
START_SECONDS_MAX = 120


def use_made_up_keys(environment):
    """Replace all settings for clouds. Without keys, the library would ask the cloud's metadata service."""
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_")) or name.lower().endswith("_proxy"):
            environment.delenv(name)
    environment.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    environment.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)


class S3Server:
    """One process with the bucket `BUCKET`. It keeps its files and its ports when it is started again."""

    def __init__(self, program, directory, ports):
        self.endpoint = f"http://127.0.0.1:{ports[0]}"
        self._log = f"{directory}/log"
        self._process = None
        self._command = [
            *(program, "server", "-s3", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
            *(f"-{name}={port}" for name, port in zip(PORTS, ports, strict=True)),
            *(
                "-s3.port.iceberg=0",
                f"-s3.localSocket={directory}/s3",
                f"-filer.localSocket={directory}/filer",
            ),
            *("-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50"),
            "-volume.minFreeSpace=100MiB",
        ]

    def url(self, folder, bucket=BUCKET):
        return f"s3://{bucket}/{folder}?endpoint={self.endpoint}&region=us-east-1"

    def start(self):
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)
        eventually(self._listens, START_SECONDS_MAX)
        eventually(self._takes_writes, START_SECONDS_MAX)

    def unfinished_uploads(self):
        """Return the XML that lists the multipart uploads."""
        return self._request("GET", "?uploads=")

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _listens(self):
        with open(self._log, errors="replace") as log:
            text = log.read()
        assert self._process.poll() is None, text[-2000:]
        return "Start Seaweed S3 API Server" in text

    def _request(self, method, query=""):
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        command = [
            installed_program("curl"),
            "--silent",
            "-X",
            method,
            *signed,
            f"{self.endpoint}/{BUCKET}{query}",
        ]
        return subprocess.run(
            command, capture_output=True, check=True, timeout=START_SECONDS_MAX, text=True
        ).stdout

    def _takes_writes(self):
        self._request("PUT")
        check_conditional_creation(open_store(self.url(f"start-{self._process.pid}")))
        return True


@contextlib.contextmanager
def running_s3_server():
    """Yield a server. Its keys are in the environment meanwhile."""
    program = conda_program("weed", "seaweedfs")
    installed_program("curl")
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-s3-") as directory,  # paths of sockets must be short
        keep_reserved(free_ports(len(PORTS))) as ports,
        pytest.MonkeyPatch.context() as environment,
    ):
        use_made_up_keys(environment)
        server = S3Server(program, directory, ports)
        try:
            server.start()
            yield server
        finally:
            server.kill()

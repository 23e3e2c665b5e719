"""A running `kube-apiserver` and its clients follow a restore to the moment before a deletion."""

import contextlib
import datetime
import http.client
import json
import shutil
import ssl
import subprocess
import threading
import time

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from etcdpy.testing.ports import free_ports
from tests.operations.backup import drill
from tests.support.application import Application
from tests.support.client import Client
from tests.support.programs import clean_environment, conda_program
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

TOKEN = "test-token"
SECONDS_MAX = 180
MAPS = "/api/v1/namespaces/default/configmaps"
NAMES = {f"map-{number}" for number in range(5)}


class ApiServer:
    """A `kube-apiserver` on loopback, without controllers or nodes."""

    def __init__(self, directory):
        self._directory = directory
        (self._port,) = free_ports(1)

    @contextlib.contextmanager
    def running(self, etcd_url):
        program, directory = conda_program("kube-apiserver", "kubernetes-server"), self._directory
        key = rsa.generate_private_key(65537, 2048).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        (directory / "accounts.key").write_bytes(key)
        (directory / "tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
        flags = [
            f"--etcd-servers={etcd_url}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self._port}",
            "--endpoint-reconciler-type=none",
            "--cert-dir=certificates",
            "--token-auth-file=tokens.csv",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-account-issuer=https://127.0.0.1",
            "--service-cluster-ip-range=10.96.0.0/24",
        ]
        with (directory / "apiserver.log").open("wb") as log:
            process = subprocess.Popen(
                [program, *flags], cwd=directory, env=clean_environment(), stdout=log, stderr=log
            )
        try:
            eventually(lambda: self.status("GET", "/api/v1/namespaces/default") == 200, SECONDS_MAX)
            yield
            assert process.poll() is None
        finally:
            process.kill()
            process.wait()

    @contextlib.contextmanager
    def request(self, method, path, body=None):
        # Only the server that this test has started has the key of this certificate.
        context = ssl.create_default_context(cafile=self._directory / "certificates" / "apiserver.crt")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        connection = http.client.HTTPSConnection("127.0.0.1", self._port, timeout=30, context=context)
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def status(self, method, path, body=None):
        with self.request(method, path, body) as response:
            return response.status

    def create(self, name):
        return self.status("POST", MAPS, {"metadata": {"name": name}, "data": {"name": name}})


class Informer(threading.Thread):
    """Follows the ConfigMaps as client-go does: it lists again only if its version is refused as too old."""

    def __init__(self, api):
        super().__init__(daemon=True)
        self.names = set()
        self.lists = 0
        self.ended = threading.Event()
        self._api = api
        self._version = None

    def run(self):
        while not self.ended.wait(0.1):
            with contextlib.suppress(OSError, http.client.HTTPException):
                self._list() if self._version is None else self._watch()

    def _list(self):
        with self._api.request("GET", MAPS) as response:
            if response.status == 200:
                found = json.load(response)
                self.names = {item["metadata"]["name"] for item in found["items"]}
                self._version = found["metadata"]["resourceVersion"]
                self.lists += 1

    def _watch(self):
        path = f"{MAPS}?watch=true&timeoutSeconds=5&resourceVersion={self._version}"
        with self._api.request("GET", path) as response:
            for event in map(json.loads, response) if response.status == 200 else ():
                if event["type"] == "ERROR":
                    self._version = None if event["object"]["code"] == 410 else self._version
                    return
                metadata = event["object"]["metadata"]
                changed = {metadata["name"]}
                self.names = self.names - changed if event["type"] == "DELETED" else self.names | changed
                self._version = metadata["resourceVersion"]


@pytest.mark.timeout(900)
def test_deleted_objects_are_back_after_a_restore(candidate, tmp_path):
    url, api = (tmp_path / "archive").as_uri(), ApiServer(tmp_path)
    informer = Informer(api)
    server = Server(candidate, tmp_path / "etcd", [f"--backup-url={url}"])
    with server, api.running(f"http://{server.endpoint}"), contextlib.ExitStack() as stack:
        application = stack.enter_context(Application(server.endpoint))
        informer.start()
        stack.callback(informer.join)
        stack.callback(informer.ended.set)
        assert [api.create(name) for name in NAMES] == [201] * len(NAMES)
        eventually(lambda: informer.names == NAMES)
        time.sleep(1.5)
        before = datetime.datetime.now(datetime.UTC).isoformat()
        time.sleep(1.5)
        assert api.status("DELETE", MAPS) == 200
        assert api.create("later") == 201
        assert {api.status("GET", f"{MAPS}/{name}") for name in NAMES} == {404}
        eventually(lambda: informer.names == {"later"})
        with Client(server.endpoint) as client:
            drill.wait_until_archived(url, client.revision())
        lists = informer.lists

        server.kill()
        shutil.rmtree(server.data_directory)
        peer = f"http://127.0.0.1:{server.peer_port}"
        drill.backup_json(
            *("restore", url, f"--time={before}", f"--data-dir={server.data_directory}"),
            *(f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"),
        )
        server.start()

        eventually(lambda: {api.status("GET", f"{MAPS}/{name}") for name in NAMES} == {200}, SECONDS_MAX)
        assert api.status("GET", f"{MAPS}/later") == 404
        eventually(lambda: informer.names == NAMES, SECONDS_MAX)
        assert informer.lists > lists
        assert api.create("after") == 201
        eventually(lambda: informer.names == NAMES | {"after"}, SECONDS_MAX)
        application.check()

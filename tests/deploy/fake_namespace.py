"""A stand-in for kubectl, so that a test can interrupt the recovery script at each of its requests.

Claims are directories. Jobs run in this process, with their real program and the real `etcdpyutl`.
"""

import contextlib
import io
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

from deploy.restore import on_volume, recover
from tests.commands.utl.conftest import Utl
from tests.commands.utl.salvaging import copy
from tests.deploy.manifests import environment, expand, stateful_set

SPEC = json.dumps(stateful_set())
DATA_DIR = "/var/lib/etcd/data"
run_program = subprocess.run


class Interrupted(Exception):
    """The script has lost its connection, after the API server had executed the request."""


class FakeNamespace(recover.Namespace):
    """A namespace with the plain manifest, whose pods have no quorum.

    Args:
        volumes: the data directory to copy to each pod's claim, or None for an empty claim.

    Attributes:
        interrupts: the script is interrupted after a request for which this returns True.
        job_status: if set, Jobs do not run, and their pods have this status.
        is_image_old: whether `etcdpyutl` is that of 0.9.0, which lacks `recover-cluster`.
    """

    def __init__(
        self,
        root: Path,
        *volumes: Path | None,
        backup_url: str = "none",
        peer_url: str = "http://127.0.0.1:1",
    ) -> None:
        self.command = ["kubectl"]
        self._timeout = -1
        self.root = root
        self.interrupts: Any = lambda words: False
        self.job_status: Any = None
        self.is_image_old = False
        self.set = {"metadata": {"name": "etcd", "uid": "a", "generation": 1}, "spec": json.loads(SPEC)}
        self.objects: dict[str, Any] = {"configmap": {}, "pvc": {}, "pods": {}, "events": {}, "job": {}}
        self._backup_url = backup_url
        for variable in recover.member_container(self.set["spec"]["template"]["spec"])["env"]:
            if variable["name"] == "ETCD_INITIAL_ADVERTISE_PEER_URLS":
                variable["value"] = peer_url  # a second recovery looks whether it listens
        for number, data in enumerate(volumes):
            self._add_claim(f"data-etcd-{number}")
            if data:
                copy(data, self.data_of(number))

    def recover(self, *flags: str) -> None:
        options = recover.parse_arguments(["-n", "etcd", "etcd", *flags])
        with tempfile.TemporaryDirectory() as scratch_dir:
            recover.Recovery(options, self, "python3 recover.py").run(Path(scratch_dir))

    def data_of(self, number: int) -> Path:
        return self.root / f"data-etcd-{number}/data"

    def scale(self, replicas: int) -> Any:
        self.set["metadata"]["generation"] += replicas != self.set["spec"]["replicas"]
        self.set["spec"]["replicas"] = replicas
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        names = [f"etcd-{number}" for number in range(replicas)]
        self.objects["pods"] = {name: {"metadata": {"name": name}, "status": status} for name in names}
        return self.set

    def run(self, *words: str, **streams: Any) -> str:
        result = self._read(words[1:]) if words[0] == "get" else self._change(words, streams)
        if self.interrupts([*words, streams.get("input", "")]):
            raise Interrupted
        return result if isinstance(result, str) else json.dumps(result)

    def _read(self, words: tuple[str, ...]) -> Any:
        kind, name = words[:2]
        if kind == "statefulset":
            return self.set
        if kind == "pod" and not self.job_status:
            self._run_job(self.objects["job"][name])
        is_of_job = kind.startswith("pod") and name != "--selector=app=etcd"
        found = self.objects["job" if is_of_job else kind]
        return {"items": list(found.values())} if name.startswith("-") else found.get(name)

    def _change(self, words: tuple[str, ...], streams: dict[str, Any]) -> Any:
        match words:
            case ["patch", *_]:
                return self.scale(0)
            case ["scale", *_, replicas]:
                return self.scale(int(replicas.partition("=")[2]))
            case ["delete", kind, *_]:
                return self.objects[kind.removesuffix("s")].clear()
            case ["logs", name, _]:
                return self.objects["job"][name]["log"]
            case ["exec", "-i", name, _, "--", *command]:
                variables = os.environ | self.objects["job"][name]["variables"]
                return run_program(command, env=variables, check=True, capture_output=True, **streams).args
        body = json.loads(streams["input"])
        if body["kind"] == "Job":
            return self._add_job(body["spec"]["template"]["spec"])
        if body["kind"] == "PersistentVolumeClaim":
            return self._add_claim(body["metadata"]["name"])
        self.objects["configmap"][body["metadata"]["name"]] = body
        return body

    def _add_claim(self, name: str) -> None:
        self.objects["pvc"][name] = {"metadata": {"name": name, "uid": name}, "spec": {"volumeName": name}}
        (self.root / name).mkdir(parents=True)

    def _add_job(self, spec: Any) -> Any:
        (container,) = spec["containers"]
        (volume,) = [volume for volume in spec["volumes"] if volume["name"] == "data"]
        if "emptyDir" in volume:
            self.root.mkdir(exist_ok=True)
            mounted = Path(tempfile.mkdtemp(dir=self.root))
        else:
            assert not self.objects["pods"]
            mounted = self.root / volume["persistentVolumeClaim"]["claimName"]
        variables = {"ETCD_BACKUP_URL": self._backup_url, "ETCD_DATA_DIR": str(mounted / "data")}
        self.objects["job"]["job"] = {
            "metadata": {"name": "job"},
            "status": self.job_status or {"phase": "Running"},
            "variables": environment(container, "") | variables,
            "step": json.loads(expand(container["command"][-1], {})),
            "log": "",
        }
        return self.objects["job"]["job"]

    def _run_job(self, job: dict[str, Any]) -> None:
        log = io.StringIO()
        with (
            contextlib.chdir("."),
            contextlib.redirect_stdout(log),
            mock.patch.dict(os.environ, job["variables"]),
            mock.patch.object(subprocess, "run", self._run_etcdpyutl),
            mock.patch("time.sleep", side_effect=AssertionError("the Job waits for a file that never comes")),
        ):
            try:
                log.write("\n" + json.dumps(on_volume.run_step(job["step"])))
                job["status"] = ended(0, "Completed")
            except SystemExit as stop:
                log.write(str(stop))
                job["status"] = ended(1, "Error")
        job["log"] = log.getvalue()

    def _run_etcdpyutl(self, command: list[str], **streams: Any) -> subprocess.CompletedProcess[str]:
        if self.is_image_old:
            return subprocess.CompletedProcess(command, 128, "")
        mounted = os.environ["ETCD_DATA_DIR"]
        done = Utl(Path.cwd()).run(*(word.replace(DATA_DIR, mounted) for word in command[1:]))
        output = done.output if "checksum" in done.output else done.output.replace(mounted, DATA_DIR)
        sys.stdout.write("" if streams.get("stderr") else done.errors)
        sys.stdout.write("" if streams.get("stdout") else output)
        return subprocess.CompletedProcess(command, done.code, output)


def ended(code: int, reason: str) -> dict[str, Any]:
    """Return the status of a pod whose container has exited."""
    container = {"name": "etcd", "state": {"terminated": {"exitCode": code, "reason": reason}}}
    return {"phase": "Failed" if code else "Succeeded", "containerStatuses": [container]}

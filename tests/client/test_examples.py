"""The programs in `examples/` do what they say, as processes of their own."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from etcdpy.client import prefix
from tests.client.shop import find_missing_library
from tests.support.tiers import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


class Program:
    """A running example. Its output goes to a file."""

    def __init__(self, command, variables, path):
        self._path = path
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
        with path.open("wb") as output:
            self.process = subprocess.Popen(
                command, env=environment | variables, stdout=output, stderr=output
            )

    @property
    def output(self):
        return self._path.read_text()

    def line_with(self, text):
        """Wait for a line of the output, and return it."""
        eventually(lambda: text in self.output.rpartition("\n")[0] or self.process.poll() is not None)
        assert text in self.output, self.output
        return next(line for line in self.output.splitlines() if text in line)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0, self.output


@pytest.fixture
def start(shared_server, tmp_path):
    """A function that starts an example with arguments."""
    programs = []

    def run(name, *arguments):
        command = [sys.executable, EXAMPLES / name, *arguments]
        programs.append(Program(command, shared_server.environment, tmp_path / f"{len(programs)}.log"))
        return programs[-1]

    yield run
    for program in programs:
        program.process.kill()
        program.process.wait()


@pytest.fixture
def shop(shared_server):
    with shared_server.client() as client:
        client.delete(prefix(""))
        yield client.namespace("shop/")


def test_web_application_reloads_its_settings(start, shop):
    shop.put("web.yaml", "audience: all")
    url = start("web_settings.py", "0").line_with("serving on").split()[-1]

    def answer():
        with build_opener(ProxyHandler({})).open(url, timeout=60) as response:
            return json.load(response)

    assert answer() == {"text": "Hello, all", "problems": []}
    shop.put("web.yaml", "audience: all\ngreeting: Good morning")
    eventually(lambda: answer()["text"] == "Good morning, all")
    shop.put("web.yaml", "audeince: you")
    eventually(lambda: answer()["problems"])
    assert answer()["text"] == "Good morning, all"


def test_job_runs_on_one_replica_and_moves_when_that_stops(start, shop):
    with shop.watch("report") as reports:
        replicas = {name: start("single_job.py", name) for name in ("one", "two")}
        eventually(lambda: len(shop.get(prefix("report-leader/"))) == 2)
        leader, waiter = shop.get(prefix("report-leader/"), sort_by="create")
        written = next(one for one in reports if one.revision > waiter.create_revision)
        assert written.value.startswith(b"written by %s at" % leader.value)
        replicas.pop(leader.value.decode()).stop()
        (remaining,) = replicas
        written = next(one for one in reports if f"by {remaining} at" in one.value.decode())
    # It wrote only after the other one had left.
    candidates = shop.get(prefix("report-leader/"), revision=written.revision)
    assert min(candidates, key=lambda kv: kv.create_revision).value.decode() == remaining


@needs(find_missing_library)
@pytest.mark.parametrize("kind", ["candidate", "reference"])
def test_fastapi_service_passes_its_own_tests(kind, request, tmp_path):
    command = [sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "-p", "no:cacheprovider"]
    command += [f"--rootdir={EXAMPLES}", f"--basetemp={tmp_path}", EXAMPLES / "test_fastapi_service.py"]
    if kind == "reference":
        command.append(f"--etcd-command={shlex.join(map(str, request.getfixturevalue(kind).command))}")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, "4 passed" in done.stdout) == (0, True), done.stdout + done.stderr


def test_workers_find_each_other(start, shop):
    one, two = start("workers.py"), start("workers.py")
    first, second = (worker.line_with("is registered").split()[0] for worker in (one, two))
    assert one.line_with("has joined") == f"{second} has joined: hello"
    assert two.line_with("has joined") == f"{first} has joined: hello"
    two.stop()
    assert [kv.key.decode() for kv in shop.get(prefix("workers/"))] == [f"workers/{first}"]
    assert one.line_with("has left") == f"{second} has left"

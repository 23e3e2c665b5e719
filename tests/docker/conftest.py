"""One engine for all tests of this folder, and a fresh clone for each."""

import pytest

from tests.docker.clone import Clone
from tests.docker.engine import running_engine


@pytest.fixture(scope="package")
def inside():
    with running_engine() as prefix:
        yield prefix


@pytest.fixture
def clone(inside, tmp_path):
    return Clone(tmp_path, inside)


@pytest.fixture
def project(clone, monkeypatch):
    """Yield a clone for Compose. At the end, its containers and all volumes are removed."""
    if clone.attempt("docker compose version").returncode:
        pytest.skip("Docker's plugin compose is not installed")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "tests")
    monkeypatch.delenv("ETCDPY_PUBLISH_IP", raising=False)
    with clone.applications:
        yield clone
    print(clone.attempt('docker compose logs | grep -v \'"level":"info"\' | tail -n 40').stdout)  # noqa: T201
    listed = "ls --quiet --filter=label=com.docker.compose.project"
    clone.run(f"docker container {listed} --all | xargs -r docker rm --force")
    for kind in ("volume", "network"):
        clone.run(f"docker {kind} {listed} | xargs -r docker {kind} rm")

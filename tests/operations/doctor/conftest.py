"""Fixtures that run etcdpyctl in this process, and stage troubles on etcdpy and on etcd."""

from contextlib import ExitStack

import pytest

from etcdpy.commands.ctl.main import run_command
from tests.operations.doctor.stage import Shared, Stage
from tests.support.programs import BOTH_KINDS


@pytest.fixture
def ctl(capfd):
    """Runs the program, and returns its exit code, output and errors."""

    def run(*arguments):
        capfd.readouterr()
        code = run_command(arguments)
        output, errors = capfd.readouterr()
        # If grpcio was imported before the variable was set, it logs failed handshakes.
        return (
            code,
            output,
            "".join(line for line in errors.splitlines(True) if ".cc:" not in line and "absl" not in line),
        )

    return run


@pytest.fixture(scope="module", params=BOTH_KINDS)
def shared(request, tmp_path_factory):
    with ExitStack() as stack:
        yield Shared(request.getfixturevalue(request.param), tmp_path_factory.mktemp("shared"), stack)


@pytest.fixture
def stage(shared, tmp_path, ctl):
    with ExitStack() as stack:
        yield Stage(shared, tmp_path, stack, ctl)


@pytest.fixture
def own_stage(candidate, tmp_path, ctl):
    """A stage for the troubles and remedies that only etcdpy has."""
    with ExitStack() as stack:
        yield Stage(Shared(candidate, tmp_path, stack), tmp_path, stack, ctl)

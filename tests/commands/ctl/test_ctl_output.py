"""The output of `etcdpyctl` equals that of etcdctl 3.7, byte for byte, on etcd and on etcdpy.

Several hundred commands run with both programs on both servers. `tests/support/ctl_comparison.py` runs them
and masks the few parts of the output that cannot be equal.
"""

from typing import TYPE_CHECKING

import pytest

from tests.commands.ctl.command_scripts import ALARMS, EACH_COMMAND, SESSIONS
from tests.support.ctl_comparison import CtlComparison, Step, start_comparison
from tests.support.programs import without_self_maintenance

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


COMMANDS_MIN = 500


@pytest.fixture(scope="module")
def servers(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[CtlComparison]:
    with start_comparison(reference, candidate, tmp_path_factory.mktemp("servers")) as started:
        yield started


def check_output(servers: CtlComparison, steps: Iterable[Step]) -> None:
    differences = []
    for number, step in enumerate(steps, 1):
        if difference := servers.differences(step):
            differences.append(f"step {number}: {step.line}\n{difference}")
    assert not differences, f"{len(differences)} commands have different output\n" + "\n".join(differences)


def test_each_command_has_the_output_of_etcdctl(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with start_comparison(reference, candidate, tmp_path) as started:
        check_output(started, EACH_COMMAND)


@pytest.mark.release
@pytest.mark.parametrize("name", SESSIONS)
def test_output_equals_etcdctl(servers: CtlComparison, name: str) -> None:
    check_output(servers, SESSIONS[name])


@pytest.mark.release
def test_output_about_alarms_equals_etcdctl(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    candidate = without_self_maintenance(candidate)
    with start_comparison(reference, candidate, tmp_path, ["--quota-backend-bytes=1500000"]) as started:
        check_output(started, ALARMS)


@pytest.mark.release
def test_there_are_enough_commands() -> None:
    commands = {(step.line, step.stdin, step.env) for steps in (*SESSIONS.values(), ALARMS) for step in steps}
    assert len(commands) >= COMMANDS_MIN

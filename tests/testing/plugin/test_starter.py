"""The starter process, which imports the server once and forks a process for each member."""

import os
import signal
import subprocess
import threading
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.testing.starter import Helper, StartedProcess, Starter, StarterFailed, can_fork

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [
    pytest.mark.land,
    pytest.mark.skipif(not can_fork(), reason="members cannot be forked on this system"),
]

TIMEOUT_S = 30.0


def flags(data: Path) -> list[str]:
    url_flags = ("listen-client-urls", "advertise-client-urls", "listen-peer-urls")
    return [f"--data-dir={data}", *(f"--{name}=http://127.0.0.1:0" for name in url_flags)]


@pytest.fixture(scope="module")
def starter() -> Iterator[Starter]:
    with Starter() as starter:
        yield starter


def test_exit_status_and_output_are_available(starter: Starter, tmp_path: Path) -> None:
    log = tmp_path / "log"
    refused = starter.launch(["--no-such-flag"], {}, log)
    assert refused.wait(TIMEOUT_S) == 2
    assert (refused.poll(), refused.returncode) == (2, 2)
    assert "flag provided but not defined" in log.read_text()
    refused.kill()
    answered = starter.launch(["--version"], {}, log)
    assert answered.wait(TIMEOUT_S) == 0


def test_member_can_be_paused_and_killed(starter: Starter, tmp_path: Path) -> None:
    process = starter.launch(flags(tmp_path / "data"), {}, tmp_path / "log")
    assert process.poll() is None
    process.send_signal(signal.SIGSTOP)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.1)
    exit_codes: list[int] = []
    thread = threading.Thread(target=lambda: exit_codes.append(process.wait(TIMEOUT_S)))
    thread.start()
    process.kill()
    thread.join(TIMEOUT_S)
    assert exit_codes == [-signal.SIGKILL]


def test_member_with_the_process_id_of_an_earlier_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Linux has 32,768 ids by default, which a long test run uses several times."""
    system = Mock(fork=lambda: 7, waitstatus_to_exitcode=os.waitstatus_to_exitcode)
    monkeypatch.setattr("etcdpy.testing.starter.os", system)
    orders = Helper(Mock())._orders
    starter = Mock(send=lambda **order: orders[order["do"]](order))

    earlier = StartedProcess(starter, starter.send(do="launch"))
    system.waitpid.return_value = (7, signal.SIGKILL)
    assert earlier.poll() == -signal.SIGKILL
    later = StartedProcess(starter, starter.send(do="launch"))
    system.waitpid.return_value = (0, 0)
    assert later.poll() is None
    earlier.kill()
    system.kill.assert_not_called()


@pytest.mark.release
def test_closing_the_starter_ends_members_and_removes_directories(tmp_path: Path) -> None:
    adopted = tmp_path / "adopted"
    adopted.mkdir()
    with Starter() as starter:
        starter.adopt(adopted)
        member = starter.launch(flags(adopted / "data"), {}, adopted / "log")
    assert not adopted.exists()
    with pytest.raises(ProcessLookupError):
        os.kill(member.pid, 0)
    with pytest.raises(StarterFailed):
        starter.launch([], {}, tmp_path / "log")


@pytest.mark.release
def test_starter_that_cannot_start_reports_the_reason(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PYTHONOPTIMIZE", "1")
    with Starter() as starter, pytest.raises(StarterFailed, match="do not run it with -O"):
        starter.launch([], {}, tmp_path / "log")

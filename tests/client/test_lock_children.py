"""The command of `etcdpyctl lock` and its children never run on under the next holder."""

import contextlib
import os
import pty
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import prefix
from tests.support.programs import clean_environment
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

TIMEOUT_S = 30.0
# The child keeps the pipe open, so the output ends only when the child has ended.
CHILD = "sh -c 'echo started; exec sleep 100' & wait"
STUBBORN_CHILD = "sh -c 'trap \"\" TERM; echo started; exec sleep 100' & wait"
NEW_SESSION = f"exec {sys.executable} -c 'import os, sys; os.setsid(); os.system(sys.argv[1])' \"{CHILD}\""
# An interactive shell, with the terminal in its first argument.
SHELL = "import os, sys; os.login_tty(os.open(sys.argv[1], os.O_RDWR)); os.execvp('sh', ['sh', '-im'])"


def command(server, *words):
    return [
        sys.executable,
        "-m",
        "etcdpy.commands.ctl.main",
        f"--endpoints={server.endpoint}",
        "lock",
        *words,
    ]


@contextlib.contextmanager
def holding(server, script):
    words = command(server, "--ttl=5", "job", "--", "sh", "-c", script)
    with subprocess.Popen(words, env=clean_environment(), stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline() == b"started\n"
            yield holder
        finally:
            holder.kill()


@pytest.mark.parametrize(
    "script", [CHILD, STUBBORN_CHILD, NEW_SESSION], ids=["child", "ignores SIGTERM", "new session"]
)
def test_a_lost_lock_ends_the_children(server, script):
    with server.client() as client, holding(server, script) as holder:
        client.revoke(client.get(prefix("job/")).kv.lease)
        holder.communicate(timeout=TIMEOUT_S)
        assert holder.returncode == 1


@pytest.mark.parametrize("loss", ["deletion", "revocation"])
def test_a_lock_that_was_taken_away_fails_although_its_command_succeeds(server, tmp_path, loss):
    go = tmp_path / "go"
    os.mkfifo(go)
    words = command(server, "--ttl=600", "job", "--", "cat", str(go))
    with server.client() as client, subprocess.Popen(words, env=clean_environment()) as holder:
        with go.open("w"):  # waits for the command
            held = client.get(prefix("job/")).kv
            if loss == "deletion":
                client.delete(held.key)
            else:
                client.revoke(held.lease)
        assert holder.wait(TIMEOUT_S) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="needs setsid")
def test_setsid_keeps_the_lock_until_its_job_ends(server):
    words = command(server, "job", "--", "setsid", "sh", "-c", "exit 7")
    assert subprocess.run(words, env=clean_environment(), timeout=TIMEOUT_S, check=False).returncode == 7


def count_children(process):
    count = 0
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            count += f"\nPPid:\t{process.pid}\n".encode() in status.read_bytes()
    return count


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_a_signal_to_the_holder_ends_the_children(server, name):
    with holding(server, CHILD) as holder:
        eventually(lambda: count_children(holder) == 3)  # the command can print before its guard has started
        holder.send_signal(signal.Signals[name])
        holder.communicate(timeout=TIMEOUT_S)
        assert holder.returncode != 0


def test_a_command_that_succeeds_can_leave_a_daemon(server, tmp_path):
    go, done = tmp_path / "go", tmp_path / "done"
    os.mkfifo(go)
    with holding(server, f"(read _ < {go}; touch {done}) > /dev/null & echo started") as holder:
        assert holder.wait(TIMEOUT_S) == 0

    def release():
        with contextlib.suppress(OSError):
            os.close(os.open(go, os.O_WRONLY | os.O_NONBLOCK))
        return done.exists()

    eventually(release)


def test_the_command_can_ask_on_the_terminal_and_be_suspended(server):
    ours, theirs = pty.openpty()

    def type_and_expect(text, expected):
        os.write(ours, text.encode())
        seen = b""
        while expected.encode() not in seen:
            assert select.select([ours], [], [], TIMEOUT_S)[0], seen
            seen += os.read(ours, 4096)

    script = "'for _ in 1 2; do read word < /dev/tty; echo got $word; done'"
    with subprocess.Popen(
        [sys.executable, "-c", SHELL, os.ttyname(theirs)], env=clean_environment()
    ) as shell:
        try:
            type_and_expect(" ".join(command(server, "job", "--", "sh", "-c", script)) + "\n", "/dev/tty")
            type_and_expect("one\n", "got one")
            type_and_expect("\x1a", "Stopped")
            type_and_expect("fg; echo code $?\n", "lock job")
            type_and_expect("two\n", "code 0")
        finally:
            os.close(ours)
            os.close(theirs)
            shell.kill()

"""The installed programs: loading of commands, imported modules, shell completion and password prompts."""

import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.commandline.completion import completion_script
from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl import main as utl
from tests.support.programs import clean_environment

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.commands.commandline.parser import Command


def leaves(command: Command) -> Iterator[Command]:
    if command.run is not None:
        yield command
    for child in command.commands:
        yield from leaves(child)


@pytest.mark.release
@pytest.mark.parametrize("command", list(leaves(ctl.ROOT)), ids=lambda command: command.path)
def test_function_of_every_command_exists(command: Command) -> None:
    (load,) = command.run.__closure__  # the argument of `commands._import_on_run`
    assert callable(load.cell_contents())


def test_version_does_not_import_large_modules() -> None:
    """Imports dominate the run time of short commands."""
    code = (
        "import sys; before = set(sys.modules); "  # the imitation of macOS loads libraries in advance
        "from etcdpy.commands.ctl.main import main; code = main(['version']); "
        "sys.stderr.write(' '.join(set(sys.modules) - before)); sys.exit(code)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=True
    )
    assert done.stdout.startswith("etcdpyctl version: ")
    loaded = set(done.stderr.split())
    assert not loaded & {
        "grpc",
        "google.protobuf",
        "asyncio",
        "etcdpy.storage.backend",
        "etcdpy.commands.ctl.kv",
    }


@pytest.mark.land
@pytest.mark.parametrize("root", [ctl.ROOT, utl.ROOT], ids=lambda root: root.name)
def test_bash_completes_commands_and_flags(root: Command, tmp_path: Path) -> None:
    script = tmp_path / "completion.bash"
    script.write_text(completion_script(root, "bash"))
    assert complete(script, root.name, "sna") == ["snapshot"]
    leaf = "save" if root is ctl.ROOT else "status"
    assert complete(script, root.name, "snapshot", leaf[:2]) == [leaf]
    assert "--write-out" in complete(script, root.name, "snapshot", leaf, "--w")


def complete(script: Path, *words: str) -> list[str]:
    """Return the completions that bash offers for the last word."""
    quoted = " ".join(f"'{word}'" for word in words)
    script_text = (
        f"source {script}; COMP_WORDS=({quoted}); COMP_CWORD={len(words) - 1}; _{words[0]}_complete; "
        'printf "%s\\n" "${COMPREPLY[@]}"'
    )
    done = subprocess.run(["bash", "-c", script_text], capture_output=True, text=True, timeout=30, check=True)
    return done.stdout.split()


@pytest.mark.parametrize("shell", ["zsh", "fish", "powershell"])
def test_completion_scripts_of_other_shells(shell: str) -> None:
    assert "endpoint" in completion_script(ctl.ROOT, shell)


def test_completion_for_unknown_shell_is_refused() -> None:
    done = run("completion", "tcsh")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith('Error: invalid argument "tcsh" for "etcdpyctl completion"\nUsage:\n')


@pytest.mark.release
def test_new_password_is_prompted_for_twice() -> None:
    first = run("user", "add", "me", stdin="one\ntwo\n")
    assert first.stdout == "Password of me: \nType password of me again for confirmation: \n"
    assert (first.stderr, first.returncode) == ("Error: given passwords are different\n", 128)
    second = run("user", "add", "me", stdin="\n")
    assert (second.stderr, second.returncode) == ("Error: empty password\n", 128)


def run(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "etcdpy.commands.ctl.main", *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=30,
        check=False,
    )

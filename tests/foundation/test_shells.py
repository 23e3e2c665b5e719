"""Real shells read the commands that we print as the words that we meant."""

import json
import os
import subprocess
import sys

import pytest

from etcdpy.foundation.systems.shells import PosixShell, PowerShell
from tests.support.programs import conda_program
from tests.support.tiers import installed_program

PRINT = [sys.executable, "-c", "import json, os, sys; print(json.dumps([os.getenv('A'), *sys.argv[1:]]))"]
WORDS = [
    *("", "--", "-a.b", "-a:b", "--endpoints=a:1,b:2", "--revert=1-2", "0x10", "1kb", "1e3", "007", "/a/b"),
    *("a b", "it's", "it\u2019s", '{"a": 1}', "C:\\a b\\", "@a", "$HOME", "~", "*", "#", "a;b", "a&b", "(a)"),
    *(".50", ".venv/a", "grün", "a\nb", '\t`$(exit)"\u201d\\', "\U000e0001"),
]


@pytest.fixture(params=["bash", pytest.param("pwsh", marks=pytest.mark.release)])
def shell(request, tmp_path):
    """A syntax, and a function that returns what the lines of a script in that syntax have printed."""
    is_bash = request.param == "bash"
    program = installed_program("bash") if is_bash else conda_program("pwsh", "powershell")
    folder = os.path.dirname(os.path.dirname(program))
    quiet = {
        "POWERSHELL_TELEMETRY_OPTOUT": "1",
        "POWERSHELL_UPDATECHECK": "Off",
        "DOTNET_ROOT": f"{folder}/lib/dotnet",
    }

    def run(*lines):
        script = tmp_path / "script.ps1"
        script.write_text("\n".join(lines), "utf-8")
        output = subprocess.check_output([program, script], env=quiet | dict(os.environ, A="before"))
        return [json.loads(line) for line in output.splitlines()]

    return PosixShell() if is_bash else PowerShell(), run


@pytest.mark.land
def test_words_arrive_unchanged(shell, tmp_path):
    syntax, run = shell
    program = tmp_path / "my python"
    program.symlink_to(sys.executable)
    command = syntax.command([str(program), *PRINT[1:], *WORDS])
    assert command.isprintable()
    assert run(command) == [["before", *WORDS]]


@pytest.mark.land
@pytest.mark.parametrize("variables", [{"A": "a,b"}, {"B": "1", "A": "a,b"}])
def test_variables_apply_to_one_command(shell, variables):
    syntax, run = shell
    command = syntax.command(PRINT)
    assert run(syntax.with_variables(variables, command), command) == [["a,b"], ["before"]]


@pytest.mark.land
@pytest.mark.parametrize("names", [[], ["a", "b"]])
def test_command_runs_once_for_each_word(shell, names):
    syntax, run = shell
    listing = syntax.command([sys.executable, "-c", "import sys; print(*sys.argv[1:], end='')", *names])
    assert run(syntax.for_each_word(listing, syntax.command(PRINT))) == [["before", name] for name in names]


@pytest.mark.land
@pytest.mark.parametrize("code", [0, 1])
def test_second_command_needs_the_success_of_the_first(shell, code):
    syntax, run = shell
    first = syntax.with_variables({"A": "1"}, syntax.command([sys.executable, "-c", f"exit({code})"]))
    second = syntax.with_variables({"A": "2"}, syntax.command(PRINT))
    printed = run(syntax.if_successful(first, second), syntax.command(PRINT))
    assert printed == ([["before"]] if code else [["2"], ["before"]])


def test_setting_on_windows_keeps_its_backslashes():
    words = PowerShell().split(r'"C:\Program Files\etcd.exe" --log-outputs=\\host\#1')
    assert words == [r"C:\Program Files\etcd.exe", r"--log-outputs=\\host\#1"]

"""The server names the program that has a command which it was given by mistake."""

import pytest

from etcdpy.commands.cli import run_command

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("line", "command"),
    [("backup verify file:///archive", "etcdpyutl backup verify"), ("doctor", "etcdpyctl doctor")],
)
def test_a_command_of_another_program_fails_and_names_it(capsys, line, command):
    assert run_command(line.split()) == 1
    assert f"run `{command}`" in capsys.readouterr().err

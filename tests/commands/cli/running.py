"""Runs a command line: that of real etcd in a process, those of our tools in this one."""

import json
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl import main as utl
from tests.support.programs import clean_environment, reference_program

if TYPE_CHECKING:
    from pathlib import Path

MAINS = {"etcdpyctl": ctl.run_command, "etcdpyutl": utl.main}


def log_lines(text: str) -> list[dict[str, object]]:
    return [json.loads(line) for line in text.splitlines() if line.startswith("{")]


def run_etcd(arguments: list[str], directory: Path, variables: dict[str, str]) -> tuple[int, str]:
    done = subprocess.run(
        [reference_program("etcd"), *arguments],
        capture_output=True,
        text=True,
        cwd=directory,
        env=clean_environment(**variables),
        timeout=30,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def error_in(output: str) -> object:
    """Return the first error in the log, or the first line if there is none."""
    lines = log_lines(output)
    errors = [line["error"] for line in lines if "error" in line]
    return errors[0] if errors else output.splitlines()[0]


@pytest.fixture
def run(capsys):
    def run(line):
        program, *arguments = line.split()
        return MAINS[program](arguments), *capsys.readouterr()

    return run

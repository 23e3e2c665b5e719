"""Runs the compiled Go tests of `tests/kubernetes`, with the Go that built them."""

import json
import subprocess
from collections import defaultdict
from typing import TYPE_CHECKING

from .programs import clean_environment

if TYPE_CHECKING:
    from pathlib import Path

SECONDS_MAX = 480


def run_go_test(program: Path, name: str, **environment: str) -> tuple[dict[str, str], dict[str, str]]:
    """Run a test; return results and outputs by name, also those of its subtests."""
    flags = (f"-test.run=^{name}$", "-test.v=test2json", f"-test.timeout={SECONDS_MAX}s")
    done = subprocess.run(
        ["go", "tool", "test2json", program, *flags],
        env=clean_environment(**environment),
        capture_output=True,
        text=True,
        check=False,
    )
    results: dict[str, str] = {}
    output: dict[str, str] = defaultdict(str)
    for event in map(json.loads, done.stdout.splitlines()):
        test = event.get("Test", "")
        if event["Action"] == "output":
            output[test] += event["Output"]
        else:
            results[test] = event["Action"]
    return results, output

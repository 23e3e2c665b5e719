"""Measures how long the installation takes, and the start of a pytest fixture's servers.

    python -m benchmarks.first_steps [--directory D] [--save first_steps]

Each build of the current commit is installed once, in a new environment and without pip's cache. With
`--directory`, the environments stay in D/pure and D/compiled.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from .tools import machine, report

ROOT = Path(__file__).resolve().parent.parent
STARTS = 9
# Runs in the new environment. The first start also starts the process from which all servers are forked.
TIME_STARTS = f"""
import json, time
from etcdpy.testing.servers import Servers

def start_seconds(servers, size):
    began = time.monotonic()
    with servers.cluster(size):
        return time.monotonic() - began

with Servers() as servers:
    first = start_seconds(servers, 1)
    one, three = ([start_seconds(servers, size) for _ in range({STARTS})] for size in (1, 3))
print(json.dumps([first, one, three]))
"""


def children_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def install(environment: Path, *, is_pure: bool) -> dict[str, float]:
    """Install a clone, because a checkout may have the products of an earlier build."""
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as source:
        subprocess.run(["git", "clone", "--quiet", str(ROOT), source], check=True)
        began, cpu_before_s = time.monotonic(), children_cpu_seconds()
        subprocess.run([sys.executable, "-m", "venv", str(environment)], check=True)
        command = [str(environment / "bin" / "pip"), "install", "--quiet", "--no-cache-dir", source]
        subprocess.run(command, env=os.environ | {"ETCDPY_PURE": str(int(is_pure))}, check=True)
        took_s, cpu_s = time.monotonic() - began, children_cpu_seconds() - cpu_before_s
    return {"install_s": round(took_s, 1), "install_cpu_s": round(cpu_s, 1)}


def start_fixtures(environment: Path) -> dict[str, float]:
    command = [str(environment / "bin" / "python"), "-I", "-c", TIME_STARTS]
    first, one, three = json.loads(subprocess.check_output(command, cwd=environment))
    starts = {"first_start_s": first, "start_s": median(one), "start_of_three_s": median(three)}
    return {name: round(seconds, 3) for name, seconds in starts.items()}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    result: dict[str, object] = {"machine": machine()}
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as temporary:
        for build in ("pure", "compiled"):
            environment = (options.directory or Path(temporary)).resolve() / build
            if environment.exists():
                parser.error(f"{environment} exists already")
            result[build] = install(environment, is_pure=build == "pure") | start_fixtures(environment)
    report(result, options.save)
    return 0


if __name__ == "__main__":
    sys.exit(main())

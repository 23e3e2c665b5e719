"""Counts the instructions per call of a compiled member, and fails if one count has grown by more than 3 %.

    python -m benchmarks.instructions [SETTING...] [--python PYTHON] [--record] [--profiles DIRECTORY]

The counts include all threads of the member, but not the kernel. They depend on the interpreter and the
compiler, which are recorded with them. With others, first record the counts of the unchanged source.

The store has 10,000 keys. Requests arrive in fixed batches, and the log is not synced. The scrubber and the
comparison of stored checksums are off, because the clock decides when they run. The member's ticks count, so
a slower machine raises the counts, most of all those of gets and renewals.

The settings are alone, audited (with an audit log), secured (TLS and authentication), large (values of
10 KB), idle (a leader without clients, per second) and three (as the leader and as a follower).
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.tools import ToolMissing, commit

from .settings import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from .settings import Case

RECORD = Path(__file__).parent.parent / "results" / "instructions.json"
GROWTH_MAX = 0.03
DESCRIBE_BUILD = """
import platform, etcdpy.net.http2.engine as engine
form = "pure" if engine.__file__.endswith(".py") else "compiled"
print(form, platform.machine(), "Python", platform.python_version(), platform.python_compiler())
"""


def has_grown(count: int, recorded: int | None) -> bool:
    """Return whether a count is too high. One without a record is, so that no case goes unchecked."""
    return recorded is None or count > recorded * (1 + GROWTH_MAX)


def format_row(name: str, count: int, recorded: int | None) -> str:
    """Return a line of the output."""
    change = "not recorded" if recorded is None else f"{count / recorded - 1:+.1%} of {recorded:,}"
    return f"{name:24}{count:>12,}  {change}"


def chosen(cases: Iterable[Case], texts: list[str] | None) -> Iterator[Case]:
    """Yield the cases with one of the texts in their name, each after the calls of all cases before it.

    A count depends on what those calls have left in the store and its caches.
    """
    skipped = []
    for case in cases:
        if texts and not any(text in case.name for text in texts):
            skipped.append(case)
            continue
        while skipped:
            skipped.pop(0).load()
        yield case


def count_all(arguments: argparse.Namespace, recorded: dict[str, int]) -> dict[str, int]:
    """Count and print the cases of the chosen settings."""
    counts = {}
    for setting in arguments.settings or SETTINGS:
        with tempfile.TemporaryDirectory(prefix="etcdpy-instructions-") as directory:
            for case in chosen(SETTINGS[setting](Path(directory), arguments.python), arguments.only):
                counts[case.name], profile = case.count()
                print(format_row(case.name, counts[case.name], recorded.get(case.name)), flush=True)
                if arguments.profiles:
                    arguments.profiles.mkdir(parents=True, exist_ok=True)
                    shutil.copy(profile, arguments.profiles / "-".join(case.name.replace(":", "").split()))
    return counts


def parse_arguments() -> argparse.Namespace:
    """Return the arguments of the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "settings", nargs="*", metavar="SETTING", help=f"{', '.join(SETTINGS)} (default: all)"
    )
    parser.add_argument("--only", action="append", help="count only the cases with this text in their name")
    parser.add_argument(
        "--python", default=sys.executable, help="the interpreter in which etcdpy is installed"
    )
    parser.add_argument("--record", action="store_true", help="save the counts instead of checking them")
    parser.add_argument("--file", type=Path, default=RECORD, help="the recorded counts")
    parser.add_argument("--profiles", type=Path, help="keep the profiles here, for callgrind_annotate")
    arguments = parser.parse_args()
    if unknown := set(arguments.settings) - set(SETTINGS):
        parser.error(f"unknown settings: {', '.join(sorted(unknown))}")
    return arguments


def main() -> int | str:
    """Run the command, and return its exit code or its error."""
    arguments = parse_arguments()
    describe = [arguments.python, "-P", "-c", DESCRIBE_BUILD]
    build = subprocess.run(describe, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    saved = json.loads(arguments.file.read_text()) if arguments.file.exists() else {"build": "nothing"}
    is_comparable = saved["build"] == build
    if not is_comparable and not arguments.record:
        return f"{arguments.file} has the counts of {saved['build']}, not of {build}: use --record first"
    recorded = saved["counts"] if is_comparable else {}
    try:
        counts = count_all(arguments, recorded)
    except ToolMissing as missing:
        return f"a program is missing: {missing}"
    if not counts:
        return "no case has this name"
    if arguments.record:
        result = {"build": build, "commit": commit(), "counts": recorded | counts}
        arguments.file.write_text(json.dumps(result, indent=1) + "\n")
    elif grown := [name for name, count in counts.items() if has_grown(count, recorded.get(name))]:
        return f"more than {GROWTH_MAX:.0%} above the record: {', '.join(grown)}"
    return 0


if __name__ == "__main__":
    sys.exit(main())

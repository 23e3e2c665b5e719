"""Copies the checkout, and adapts the copy to Python 3.14, which is all that Wine and the fuzzer have.

python -m tests.support.older_python DIRECTORY
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.repository import ROOT

LAZY_IMPORT = re.compile(r"^lazy ((?:from \S+ )?import (?:\([^)]*\)|.*))", re.MULTILINE)


def adapt(target: Path) -> None:
    """Replace `target` with an adapted copy of the checkout. Each line keeps its number."""
    shutil.rmtree(target, ignore_errors=True)
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
        source, copy = ROOT / name, target / name
        if not source.is_file():
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(source, copy)
        if copy.suffix == ".py" and LAZY_IMPORT.search(text := copy.read_text()):
            copy.write_text(LAZY_IMPORT.sub(r'__import__("etcdpy")._newer.defer(globals(), """\1""")', text))
    shutil.copy(Path(__file__).with_name("newer_features.py"), target / "etcdpy/_newer.py")
    package = target / "etcdpy/__init__.py"
    package.write_text(package.read_text().replace("\nfrom ", "\nimport etcdpy._newer; from ", 1))


if __name__ == "__main__":
    adapt(Path(sys.argv[1]))

"""Makes each Python with this directory in its `PYTHONPATH` run as if on macOS."""

import runpy
import sys
from pathlib import Path

SCRIPT = Path(__file__).parents[1] / "other_systems.py"

if not any(word.endswith(f"/{SCRIPT.name}") for word in sys.orig_argv):  # the script chooses its own system
    runpy.run_path(str(SCRIPT))["simulate"]("darwin")

"""Builds the libraries of this directory, which tests load with `LD_PRELOAD`."""

import subprocess
from pathlib import Path

from tests.support.tiers import installed_program


def built_library(name: str, directory: Path) -> Path:
    library, source = directory / f"{name}.so", Path(__file__).with_name(f"{name}.c")
    subprocess.run(
        [installed_program("cc"), "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True
    )
    return library

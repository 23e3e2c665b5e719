"""The console script. Unlike `main`, it owns its process, so it may tune the garbage collector."""

import gc
from typing import Final

from etcdpy.foundation.standard_streams import require_utf8, write_utf8
lazy from etcdpy.commands.utl import main

# More than the rows of an import's batch, which are freed without the collector.
GC_THRESHOLD: Final = 10_000


def run() -> int:
    """Run `main`. The collector never visits the loaded modules, not even at the exit."""
    require_utf8()
    write_utf8()
    gc.disable()
    run_command = main.main  # imports the commands
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    gc.enable()
    return run_command()

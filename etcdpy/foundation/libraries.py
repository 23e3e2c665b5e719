"""Loads the large libraries without the parts of them that etcdpy never uses.

protobuf, grpcio and the modules of Python that they need import much at once: a text format, calendars,
pickles, compressors, tables of Unicode. That takes a fifth of a short command's time, and megabytes of a
member's memory.
"""

import sys
from typing import Final

PROTOBUF: Final = (
    "google.protobuf.descriptor_pool",
    "google.protobuf.internal.builder",
    "google.protobuf.internal.well_known_types",
    "google.protobuf.message_factory",
    "google.protobuf.symbol_database",
)


def load_sparingly(*modules: str) -> None:
    """Import modules as if all their own imports were lazy.

    The mode applies to all threads, so only a program's start may call this. Our generated messages register
    themselves when they are imported, and must not be among the modules.
    """
    mode = sys.get_lazy_imports()
    sys.set_lazy_imports("all")
    try:
        for module in modules:
            __import__(module)
    finally:
        sys.set_lazy_imports(mode)

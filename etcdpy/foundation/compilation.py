"""Selects between the compiled modules and their Python sources, and reports which are in use.

An installation can have a compiled extension module next to a source file (`setup.py` builds them,
`pyproject.toml` lists them), and Python prefers the extension. Set `ETCDPY_PURE=1` to use the sources
instead: for tests that patch code, for debugging, or to check whether the compiler causes a bug.
"""

import os
import sys
from importlib.machinery import SOURCE_SUFFIXES, ExtensionFileLoader, FileFinder, PathFinder, SourceFileLoader
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed.importlib import PathEntryFinderProtocol

PURE = "ETCDPY_PURE"
_PACKAGE = os.path.dirname(os.path.dirname(__file__))


def wants_sources() -> bool:
    """Return whether `ETCDPY_PURE` selects the Python sources."""
    return os.environ.get(PURE, "") not in ("", "0")


def prefer_sources(package: str) -> None:
    """Make future imports under the directory `package` load Python sources instead of compiled modules."""
    find_sources = FileFinder.path_hook((SourceFileLoader, SOURCE_SUFFIXES))

    def hook(path: str) -> PathEntryFinderProtocol:
        if path != package and not path.startswith(package + os.sep):
            raise ImportError("outside the package", path=path)
        return find_sources(path)

    sys.path_hooks.insert(0, hook)
    for path in [known for known in sys.path_importer_cache if known.startswith(package)]:
        del sys.path_importer_cache[path]


def is_compiled() -> bool:
    """Return whether this process runs the compiled modules."""
    # This imports no package, so that `--version` stays fast.
    spec = PathFinder.find_spec("engine", [os.path.join(_PACKAGE, "net", "http2")])
    assert spec is not None, "the HTTP/2 engine is missing"
    # Checking for SourceFileLoader would fail under pytest, which uses its own loader for sources.
    return isinstance(spec.loader, ExtensionFileLoader)

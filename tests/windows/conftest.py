"""Tests that run on a Windows CPython. Those in `test_wine_*.py` run on Linux, and start one under Wine."""

import sys


def pytest_ignore_collect(collection_path):
    if not collection_path.name.startswith("test_"):
        return None
    needs_linux = collection_path.name.startswith("test_wine_")
    return sys.platform != ("linux" if needs_linux else "win32") or None

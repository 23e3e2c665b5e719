"""The modules, `python -m` commands and pickles of release c9dae859 work under their old paths."""

import base64
import pickle  # noqa: TID251  # the pickles are this project's own
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from etcdpy import client
from etcdpy.foundation.moved_modules import MOVED, new_path

RELEASE = Path(__file__).with_name("c9dae859")
CHANGELOG = Path(__file__).parents[2] / "CHANGELOG.md"
MODULES = (RELEASE / "modules.txt").read_text().split()
PICKLES = dict(line.split() for line in (RELEASE / "pickles.txt").read_text().splitlines())

IMPORT_ALL = """
import importlib, sys, warnings
from etcdpy.foundation.moved_modules import WARNS_ON_USE, new_path

for old in sys.argv[1:]:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for category in (DeprecationWarning, PendingDeprecationWarning, FutureWarning):
            warnings.filterwarnings("ignore", "(?!etcdpy[.])", category)  # of a dependency
        try:
            module = importlib.import_module(old)
        except ModuleNotFoundError:
            print(old)
            continue
    new = None if old in WARNS_ON_USE else new_path(old)
    assert module is sys.modules[new or old] and module.__name__ == module.__spec__.name == (new or old), old
    found = [(str(one.message), one.filename) for one in caught]
    assert found == ([(f"{old} is deprecated; use {new}", "<string>")] if new else []), (old, found)
loaded = [one for name, one in sys.modules.items() if name.startswith("etcdpy.") and name not in WARNS_ON_USE]
files = {id(one): one.__file__ for one in loaded}
assert len(set(files.values())) == len(files), "a module was loaded twice"
"""


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd="/", check=False)
    assert done.returncode == 0, done.stderr
    return done


def test_each_module_imports_or_is_listed_as_gone():
    gone = python("-c", IMPORT_ALL, *sorted(MODULES)).stdout.split()
    assert [name for name in gone if f"`{name}`" not in CHANGELOG.read_text()] == []
    assert not any(name in MOVED for name in gone)


def test_all_forms_of_the_import_statement():
    code = """
import etcdpy.mvcc.store, etcdpy.client.lock
from etcdpy import wal
from etcdpy.client import semaphore
from etcdpy.server.config import *
from etcdpy.http2.engine import Engine
import etcdpy.net.http2.engine
assert etcdpy.mvcc.store is etcdpy.state.mvcc.store and wal is etcdpy.storage.wal
assert etcdpy.client.lock.Lock is etcdpy.client.Lock and semaphore.Semaphore is etcdpy.client.Semaphore
assert Config is etcdpy.config.settings.Config
assert Engine is etcdpy.net.http2.engine.Engine
"""
    warnings = python("-c", code).stderr
    assert "<string>:3: DeprecationWarning: etcdpy.wal is deprecated" in warnings
    assert "<string>:5: DeprecationWarning: etcdpy.server.config.Config is deprecated" in warnings


def test_each_module_imports_from_its_old_package():
    """`from package import module` looks for the module under the package's new name."""
    moved = [name.rpartition(".") for name in MODULES if name in MOVED]
    python("-c", "\n".join(f"from {package} import {module}" for package, _, module in moved))


@pytest.mark.parametrize("name", ["etcdpy.missing", "etcdpy.state.mvcc.missing", "etcdpy.client.lockx"])
def test_other_names_are_not_found(name):
    assert new_path(name) is None
    with pytest.raises(ModuleNotFoundError):
        import_module(name)


@pytest.mark.parametrize(
    "command",
    [
        "etcdpy --version",
        "etcdpy.cli --version",
        "etcdpy.container --version",
        "etcdpy.ctl.main version",
        "etcdpy.utl.main version",
        "etcdpy.testing.cluster --help",
    ],
)
def test_command_runs_without_a_warning(command):
    of_dependencies = [f"-Wignore::{kind}Warning" for kind in ("Deprecation", "PendingDeprecation", "Future")]
    done = python("-Werror", *of_dependencies, "-Werror:etcdpy.", "-m", *command.split())
    assert (bool(done.stdout), done.stderr) == (True, "")


@pytest.mark.filterwarnings("ignore:etcdpy.client.* is deprecated")
@pytest.mark.parametrize("name", PICKLES)
def test_pickle_loads(name):
    loaded = pickle.loads(base64.b64decode(PICKLES[name]))
    assert type(loaded) is getattr(client, name)
    assert repr(pickle.loads(pickle.dumps(loaded))) == repr(loaded)

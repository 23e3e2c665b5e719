"""Keeps the sources of the modules that a member imports on demand, such as the console's doctor.

After an upgrade in place, such an import would fail or mix two releases. Importing all at once takes 23 MiB.
"""

import sys
from importlib.machinery import SourceFileLoader
from importlib.util import spec_from_loader
from pathlib import Path
from types import SimpleNamespace

# Without subfolders. `tests/commands/cli/test_loaded_modules.py` names any module that these leave out.
FOLDERS = ["api/rpc/http", "client", "client/transport", "foundation", "foundation/systems", "net", "net/tls"]
FOLDERS += ["net/http1", "operations", "operations/console", "operations/doctor", "operations/doctor/rules"]
FOLDERS += ["operations/join", "state/usage"]


class KeptSource(SourceFileLoader):
    """Loads the source that a file had at the start. Cached bytecode is used only if it matches that."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self._stats = dict(super().path_stats(path))
        self._source = super().get_data(path)

    def path_stats(self, path: str) -> dict[str, object]:
        return self._stats

    def get_data(self, path: str) -> bytes:
        return self._source if path == self.path else super().get_data(path)


def keep_late_modules() -> None:
    """Read the sources in `FOLDERS` that have not been imported, and make later imports use them."""
    specs = {}
    for folder in FOLDERS:
        for file in (Path(__file__).parents[2] / folder).iterdir():
            name = f"etcdpy/{folder}/{file.stem}".replace("/", ".").removesuffix(".__init__")
            if file.suffix == ".py" and file.stem.isidentifier() and name not in sys.modules:
                specs[name] = spec_from_loader(name, KeptSource(name, str(file)))  # type: ignore[arg-type]
    sys.meta_path.insert(0, SimpleNamespace(find_spec=lambda name, *_: specs.get(name)))

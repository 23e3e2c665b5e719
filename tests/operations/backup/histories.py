"""Runs `etcdpyctl history` for a `PrefixScene`, and decodes its rows."""

import base64
import json
import subprocess
import sys
from pathlib import Path

from tests.operations.backup.rolling_back import PATIENT
from tests.support.programs import clean_environment


def history_text(scene, *flags, key=None, code=0):
    """Return the output for the scene's prefix, or for one key with that prefix."""
    selection = (scene.root.decode(), "--prefix") if key is None else (scene.root.decode() + key,)
    return scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "history", *selection, *flags, code=code)


def history(scene, *flags, key=None, code=0):
    """Return the JSON result. Its `rows` are (revision, kind, key without the prefix or number of keys)."""
    result = json.loads(history_text(scene, "-wjson", *flags, key=key, code=code))
    rows = []
    for change in result["changes"]:
        name = base64.b64decode(change["key"]).removeprefix(scene.root).decode("latin-1")
        rows.append((change["revision"], change["kind"], name if change["count"] == 1 else change["count"]))
    return result | {"rows": rows}


def run_in_bash(command):
    """Run a printed command as a user would, and answer its question with `--yes`."""
    environment = clean_environment()
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
    line = command.replace(" rollback ", " rollback --yes ", 1)
    return subprocess.run(["bash", "-c", line], env=environment, capture_output=True, check=True).stdout

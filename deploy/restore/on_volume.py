"""The program of the Jobs that recover.py creates. Each calls `etcdpyutl` on one member's volume.

The only argument is the step as JSON. The last line of the output is its result as JSON.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

IDENTITY = Path("/etc/etcd-identity/key.txt")


def call(*words: str, errors: int | None = None) -> dict[str, Any]:
    """Return the command's exit code. A dry run adds its JSON, and any other run prints its report."""
    command = ["etcdpyutl", *words]
    if "--dry-run" not in words:
        return {"exit_code": subprocess.run(command, stderr=errors, check=False).returncode}
    done = subprocess.run([*command, "--write-out=json"], stdout=subprocess.PIPE, check=False)
    return {"exit_code": done.returncode, **json.loads(done.stdout or "{}")}


def run_step(step: dict[str, Any]) -> dict[str, Any]:
    data = Path(os.environ["ETCD_DATA_DIR"])
    os.environ["TMPDIR"] = str(data.parent)
    # The script uploads the files of one run into a directory of their own.
    uploads = data.with_name(step["uploads"])
    for path in set(data.parent.glob("recovery-upload-*")) - {uploads}:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    uploads.mkdir(exist_ok=True)
    os.chdir(uploads)
    while not all(map(os.path.exists, step["files"])):
        time.sleep(0.2)
    # A new volume lacks the directory. The path cannot be mistyped, because the member has the same variable.
    member = [f"--data-dir={data}", "--new-disk"]
    identity = [f"--identity={IDENTITY}"] * IDENTITY.exists()
    command = ["recover", *member]
    if step["step"] == "inspect":
        # This fails unless it finishes an interrupted run.
        call(*command, "--in-place", errors=subprocess.DEVNULL)
    elif step["step"] == "check":
        usage = subprocess.run(["etcdpyutl", "--help"], stdout=subprocess.PIPE, text=True, check=False)
        if "recover-cluster" not in usage.stdout:
            sys.exit("This image is too old. Pass --image with etcdpy 0.10.0 or later")
        Path("nothing").write_text(json.dumps(call(*command, "--dry-run")))
        command = ["recover-cluster", *identity]
    elif step["step"] in ("try", "build"):
        command = ["recover-cluster", *member, *identity]
    result = call(*command, *step["words"])
    if result["exit_code"] or step["step"] != "try":
        shutil.rmtree(uploads)
    return result


if __name__ == "__main__":
    # The kubelet may log two streams out of order, and the result must be the last line.
    os.dup2(1, 2)
    print("\n" + json.dumps(run_step(json.loads(sys.argv[1]))))

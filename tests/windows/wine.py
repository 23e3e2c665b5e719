"""Runs a command of a Windows CPython under Wine, in a network namespace that has only loopback.

    python -m tests.windows.wine pytest tests/windows
    python -m tests.windows.wine etcdpyctl version
    python -m tests.windows.wine --linux bash -c 'wine etcdpy 2>&1 | cat & sleep 30; etcdctl get a'

It needs Wine, micromamba and binutils. The first run installs CPython and the pinned dependencies into the
cache of the tests' programs. Each run adapts a copy of the checkout to that Python, and installs nothing.
"""

import functools
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.support.older_python import adapt
from tests.support.programs import CACHE, locked_cache
from tests.support.tiers import needs

ROOT = Path(__file__).resolve().parents[2]
# No build of 3.15 for Windows was available from conda-forge. Its UTF-8 mode is set below.
PYTHON_VERSION = "3.14"
PROGRAMS = ("wine", "wineserver", "micromamba", "ld", "unshare", "ip")
# T: is removed after a run. pytest's bytecode contains paths, so Linux must not find it in the checkout.
WINDOWS_VARIABLES = r"""
[Environment]
"TEMP"="T:\\"
"TMP"="T:\\"
"PYTHONPYCACHEPREFIX"="C:\\bytecode"
"""
# Wine's services keep the handles of the command that starts them, so they start first, with none.
SESSION = """
ip link set lo up
{ wineserver --persistent; wineboot; } </dev/null >/dev/null 2>&1
"$@"
status=$?
wineserver --kill
wineserver --wait
exit $status
"""
# Python fails to start under Wine if a standard handle is a file or /dev/null of Linux. Pipes work.
WITH_PIPES = """
[ ! -t 0 ] || [ ! -t 1 ] || exec wine "$@"
: | wine "$@" 2>&1 | cat
exit "${PIPESTATUS[1]}"
"""


def find_problem() -> str:
    """Return why Wine cannot run here, or an empty string."""
    missing = [name for name in PROGRAMS if shutil.which(name) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


# For the tests in `test_wine_*.py`. The first one may have to wait for the installation.
MARKS = [needs(find_problem), pytest.mark.timeout(900)]


def run(command: list[str], **options) -> subprocess.CompletedProcess:
    """Run a Linux command in which `wine python` and `wine etcdpy` work. All its processes end with it.

    Each run has a Wine server of its own, because that server opens the sockets of its programs.
    """
    installed = install()
    if Path(options.get("cwd", ".")).resolve() == ROOT:
        options["cwd"] = installed / "checkout"
    with tempfile.TemporaryDirectory(prefix="etcdpy-wine-") as directory:
        prefix = Path(directory)
        shutil.copytree(installed / "dosdevices", prefix / "dosdevices", symlinks=True)
        for name in ("system.reg", "user.reg", "userdef.reg", ".update-timestamp"):
            shutil.copy(installed / name, prefix)
        (prefix / "drive_c").symlink_to(installed / "drive_c")
        (prefix / "temp").mkdir()
        (prefix / "dosdevices" / "t:").symlink_to(prefix / "temp")
        with (prefix / "user.reg").open("a") as registry:
            registry.write(WINDOWS_VARIABLES)
        return _run_in(prefix, command, **options)


def windows_command(*words: str) -> list[str]:
    """Return the Linux command that runs a Windows program, with its errors on standard output."""
    return ["bash", "-c", WITH_PIPES, "wine", *words]


@functools.cache
def install() -> Path:
    """Return the Wine prefix for this checkout and its dependencies. It is created if it is missing."""
    requirements = _requirements()
    identity = repr((ROOT, PYTHON_VERSION, requirements, (ROOT / "pins.txt").read_text()))
    prefix = CACHE / f"wine-{hashlib.sha256(identity.encode()).hexdigest()[:12]}"
    with locked_cache("wine.lock"):
        if (prefix / "complete").exists():
            adapt(prefix / "checkout")
        else:
            shutil.rmtree(prefix, ignore_errors=True)
            _remove_abandoned_prefixes()
            adapt(prefix / "checkout")
            _run_in(prefix, ["wine", "winecfg", "-v", "win10"], check=True)
            _install_python(prefix / "drive_c" / "python")
            _install_packages(prefix, requirements)
            (prefix / "complete").write_text(str(ROOT))
    return prefix


def _remove_abandoned_prefixes() -> None:
    """A prefix takes a gigabyte, and `.ci/explore` has a checkout for each commit."""
    for marker in list(CACHE.glob("wine-*/complete")):
        if not Path(marker.read_text()).exists():
            shutil.rmtree(marker.parent)


def _requirements() -> list[str]:
    """Return what `pip install '.[test]'` needs on Windows. pip would evaluate the markers for Linux."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    windows = {"sys_platform": "win32", "python_version": PYTHON_VERSION}
    names = ["setuptools", "colorama"]
    for text in (*project["dependencies"], *extras["test"], *extras["backup"], *extras["tracing"]):
        wanted = Requirement(text)
        if wanted.name != project["name"] and (wanted.marker is None or wanted.marker.evaluate(windows)):
            names.append(wanted.name)
    return names


def _install_python(target: Path) -> None:
    create = ["micromamba", "create", "--quiet", "--yes", f"--prefix={target}", "--platform=win-64"]
    channel = ["--override-channels", "--channel=conda-forge"]
    subprocess.run([*create, *channel, f"python={PYTHON_VERSION}"], check=True)
    # Wine 8 aborts in WMI and in CopyFile2. Without them, `platform` and `shutil` use older calls.
    (target / "DLLs" / "_wmi.pyd").unlink()
    copying = target / "Lib" / "shutil.py"
    copying.write_bytes(copying.read_bytes().replace(b'hasattr(_winapi, "CopyFile2")', b"False"))
    # Extensions in Rust get random bytes from a library that Wine 8 lacks. An older one has the function.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "random.def").write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
        for command in (
            ["as", "-o", "empty.o", os.devnull],
            ["objcopy", "--output-target=pe-x86-64", "empty.o"],
            ["ld", "-mi386pep", "--shared", "-e0", "-o", "bcryptprimitives.dll", "empty.o", "random.def"],
        ):
            subprocess.run(command, cwd=directory, check=True)
        shutil.copy(Path(directory, "bcryptprimitives.dll"), target)


def _install_packages(prefix: Path, requirements: list[str]) -> None:
    wheels = prefix / "drive_c" / "wheels"
    download = [sys.executable, "-m", "pip", "download", "--quiet", f"--dest={wheels}", "--only-binary=:all:"]
    platform = ["--platform=win_amd64", f"--python-version={PYTHON_VERSION}"]
    subprocess.run([*download, *platform, "--constraint=pins.txt", *requirements], cwd=ROOT, check=True)
    pip = [r"C:\venv\Scripts\python.exe", "-m", "pip", "install", "--quiet", "--no-compile", "--no-index"]
    for words in (
        [r"C:\python\python.exe", "-m", "venv", r"C:\venv"],
        [*pip, r"--find-links=C:\wheels", "--ignore-requires-python", "--editable", ".[test]"],
    ):
        _run_in(prefix, windows_command(*words), cwd=prefix / "checkout", check=True)
    shutil.rmtree(wheels)


def _run_in(prefix: Path, command: list[str], **options) -> subprocess.CompletedProcess:
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PIP_"))
    }
    environment |= {
        "WINEPREFIX": str(prefix),
        "WINEPATH": r"C:\venv\Scripts;C:\python;C:\python\Library\bin",
        "WINEDEBUG": os.environ.get("WINEDEBUG", "-all"),
        # These would offer downloads, write menu entries, or wait for a click after a crash.
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
        "LC_ALL": "C.UTF-8",
        "PYTHONUTF8": "1",
        "ETCDPY_PURE": "1",
    }
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    return subprocess.run([*unshare, "bash", "-c", SESSION, "session", *command], env=environment, **options)


if __name__ == "__main__":
    if problem := find_problem():
        sys.exit(problem)
    if not (words := sys.argv[1:]):
        sys.exit(__doc__)
    sys.exit(run(words[1:] if words[0] == "--linux" else windows_command(*words)).returncode)

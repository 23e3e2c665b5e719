"""Runs a module as if on macOS: `python other_systems.py darwin MODULE [ARGUMENT...]`.

The functions, signals and files that the system lacks are removed. Libraries are imported before,
because they would load their own code for that system. Kernel and file system remain those of Linux.
`macos/darwin_calls.py` also changes the calls that differ there, and child processes take part.
"""

import asyncio
import errno
import importlib
import os
import runpy
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

MACOS = Path(__file__).resolve().parent / "macos"
LIBRARIES = ("ctypes.util", "getpass", "grpc", "ssl", "urllib.request", "lmdb", "uvloop")
ONLY_LINUX = {
    "os": "copy_file_range eventfd fdatasync memfd_create O_DIRECT O_TMPFILE pidfd_open pipe2 posix_fadvise "
    "posix_fallocate sched_getaffinity sched_setaffinity splice",
    "fcntl": "F_GETPIPE_SZ F_GETSIG F_NOTIFY F_SETPIPE_SZ F_SETSIG",
    "mmap": "MADV_HUGEPAGE MADV_REMOVE MAP_POPULATE",
    "resource": "prlimit RUSAGE_THREAD",
    "signal": "pidfd_send_signal SIGRTMIN sigtimedwait sigwaitinfo",
    "socket": "AF_NETLINK SO_PEERCRED TCP_CORK TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
}


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)


def hide_linux_files(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def include_children():
    """Let each Python that this process starts imitate macOS too, whatever environment it is given."""
    start = subprocess.Popen.__init__

    def start_on_macos(process, *arguments, env=None, **options):
        env = dict(os.environ if env is None else env)
        env["PYTHONPATH"] = os.pathsep.join(filter(None, (str(MACOS), env.get("PYTHONPATH"))))
        start(process, *arguments, env=env, **options)

    subprocess.Popen.__init__ = start_on_macos


def simulate(system):
    remove(ONLY_LINUX)
    os.process_cpu_count = os.cpu_count  # Linux's version calls sched_getaffinity
    for name in LIBRARIES:
        importlib.import_module(name)
    asyncio.new_event_loop().close()  # the first loop imports the system's own code
    sysconfig.get_config_vars()  # they are in a module that is named after the system
    tempfile._O_TMPFILE_WORKS = shutil._USE_CP_COPY_FILE_RANGE = False
    os.environ["ETCDPY_PURE"] = "1"  # compiled code has its platform built in
    runpy.run_path(str(MACOS / "darwin_calls.py"))["install"]()
    include_children()
    sys.addaudithook(hide_linux_files)
    sys.platform = system


if __name__ == "__main__":
    del sys.path[0]  # the names of other test helpers would hide modules
    simulate(sys.argv[1])
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)

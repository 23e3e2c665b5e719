"""Runs a module as if on Windows or macOS: `python other_systems.py win32|darwin MODULE [ARGUMENT...]`.

The modules, functions, signals and files that the system lacks are removed. Libraries are imported before,
because they would load their own code for that system. Kernel and file system remain those of Linux.
"""

import asyncio
import errno
import importlib
import os
import resource
import runpy
import sys

LIBRARIES = ("ctypes", "getpass", "grpc", "ssl", "subprocess", "tempfile", "urllib.request")
MORE_LIBRARIES = {"win32": ("dns.asyncresolver", "lmdb"), "darwin": ("lmdb", "uvloop")}
ONLY_LINUX = {
    "os": "copy_file_range eventfd fdatasync memfd_create O_DIRECT O_TMPFILE pidfd_open pipe2 posix_fadvise "
    "posix_fallocate sched_getaffinity sched_setaffinity splice",
    "fcntl": "F_OFD_SETLK F_SETPIPE_SZ",
    "mmap": "MADV_HUGEPAGE MAP_POPULATE",
    "resource": "prlimit RUSAGE_THREAD",
    "socket": "TCP_CORK TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME",
}
ONLY_UNIX = {
    "os": "fchmod fchown fork getegid geteuid getgid getuid killpg O_CLOEXEC O_DIRECTORY O_NONBLOCK pread "
    "pwrite register_at_fork setsid statvfs sysconf uname",
    "signal": "alarm pthread_sigmask setitimer SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT "
    "SIGSTOP SIGUSR1 SIGUSR2",
    "socket": "SO_REUSEPORT",
    "time": "CLOCK_MONOTONIC clock_gettime",
}
UNIX_MODULES = ("fcntl", "grp", "pty", "pwd", "resource", "termios", "uvloop")


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)


def hide_linux_files(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def limit_descriptors_like_macos():
    """The hard limit is infinite there, but the kernel refuses a soft limit above 10240."""
    get, put = resource.getrlimit, resource.setrlimit
    put(resource.RLIMIT_NOFILE, (256, get(resource.RLIMIT_NOFILE)[1]))

    def getrlimit(which):
        return (get(which)[0], resource.RLIM_INFINITY) if which == resource.RLIMIT_NOFILE else get(which)

    def setrlimit(which, limits):
        if not 0 <= limits[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        put(which, (min(limits[0], get(which)[1]), get(which)[1]))

    resource.getrlimit, resource.setrlimit = getrlimit, setrlimit


def simulate(system):
    for name in (*LIBRARIES, *MORE_LIBRARIES[system]):
        importlib.import_module(name)
    asyncio.new_event_loop().close()  # since Python 3.14, the first loop imports the system's own code
    remove(ONLY_LINUX)
    os.process_cpu_count = os.cpu_count  # Linux's version, since Python 3.13, calls sched_getaffinity
    if system == "win32":
        remove(ONLY_UNIX)
        sys.modules.update(dict.fromkeys(UNIX_MODULES))
        for stream in (sys.stdin, sys.stdout):
            stream.reconfigure(encoding="cp1252", newline="\r\n" if stream is sys.stdout else None)
    else:
        limit_descriptors_like_macos()
    sys.addaudithook(hide_linux_files)
    sys.platform = system


if __name__ == "__main__":
    del sys.path[0]  # the names of other test helpers would hide modules
    simulate(sys.argv[1])
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)

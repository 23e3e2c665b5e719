"""Gives Python's system calls the behaviour of macOS 14 on Apple silicon. Paths name files of xnu's `bsd`.

Calls that C libraries make, such as those of libuv, gRPC and LMDB, still reach Linux. Also not imitated are
kqueue, APFS, the numbers of errors, LMDB's named semaphores, and the packets that Darwin drops in silence.
"""

import errno
import fcntl
import mmap
import os
import resource
import select
import socket
import stat
import struct
import sys
from pathlib import Path

import lmdb

# sys/fcntl.h. The fields of `struct flock` are start, length, pid, type and whence.
FLOCK = struct.Struct("qqihh")
LOCK_TYPES = {"F_RDLCK": 1, "F_UNLCK": 2, "F_WRLCK": 3}
LOCK_COMMANDS = {"F_SETLK": 8, "F_SETLKW": 9, "F_OFD_SETLK": 90, "F_OFD_SETLKW": 91}
OTHER_COMMANDS = {"F_FULLFSYNC": 51, "F_SETLEASE": 106, "F_GETLEASE": 107}
# netinet/tcp.h: the number of each option on Darwin, and on Linux.
TCP_OPTIONS = {
    "TCP_NODELAY": (1, 1),
    "TCP_KEEPALIVE": (0x10, 4),
    "TCP_KEEPINTVL": (0x101, 5),
    "TCP_KEEPCNT": (0x102, 6),
    "TCP_NOTSENT_LOWAT": (0x201, 25),
}
SOCKET_PATH_BYTES = 104  # with the final NUL
FILES_PER_PROCESS = 10_240  # kern.maxfilesperproc of a small Mac
PAGE_BYTES = 16_384
LMDB_PAGE_SIZE_OFFSET = 40  # in each of the two meta pages


def install():
    imitate_fcntl()
    imitate_socket_options()
    imitate_sendfile()
    imitate_descriptor_limit()
    imitate_large_pages()
    sys.addaudithook(check_address)
    select.PIPE_BUF = 512


def failure(number):
    return OSError(number, os.strerror(number))


def imitate_fcntl():
    """Record locks and `flock` conflict on Darwin, so all become Linux's `flock`, on the whole file."""
    call, flock, fsync = fcntl.fcntl, fcntl.flock, os.fsync
    vars(fcntl).update(LOCK_TYPES | LOCK_COMMANDS | OTHER_COMMANDS)
    operations = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_UNLCK: fcntl.LOCK_UN, fcntl.F_WRLCK: fcntl.LOCK_EX}

    def lockf(descriptor, operation, *_range):
        access = call(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
        if operation & {os.O_RDONLY: fcntl.LOCK_EX, os.O_WRONLY: fcntl.LOCK_SH}.get(access, 0):
            raise failure(errno.EBADF)
        flock(descriptor, operation)

    def control(descriptor, command, argument=0):
        if command == OTHER_COMMANDS["F_FULLFSYNC"]:
            fsync(descriptor)
            return 0
        if command in LOCK_COMMANDS.values():
            kind = FLOCK.unpack_from(argument)[3]
            if kind not in operations:
                raise failure(errno.EINVAL)
            waits = command in (fcntl.F_SETLKW, fcntl.F_OFD_SETLKW)
            lockf(descriptor, operations[kind] | (0 if waits else fcntl.LOCK_NB))
            return argument
        if command > fcntl.F_SETFL:  # the two systems agree only up to this number
            raise failure(errno.EINVAL)
        return call(descriptor, command, argument)

    fcntl.fcntl, fcntl.lockf = control, lockf


def imitate_socket_options():
    """Use Darwin's numbers. No option can be set once a connection has ended (kern/uipc_socket.c)."""
    get, put = socket.socket.getsockopt, socket.socket.setsockopt
    vars(socket).update({name: number for name, (number, _) in TCP_OPTIONS.items()})
    numbers = dict(TCP_OPTIONS.values())
    ended = select.POLLHUP | select.POLLRDHUP

    def translate(level, option):
        if level != socket.IPPROTO_TCP:
            return option
        if option not in numbers:
            raise failure(errno.ENOPROTOOPT)
        return numbers[option]

    def getsockopt(self, level, option, *size):
        return get(self, level, translate(level, option), *size)

    def setsockopt(self, level, option, *value):
        if self.fileno() >= 0:
            poll = select.poll()
            poll.register(self, ended)
            if any(events & ended == ended for _, events in poll.poll(0)):
                raise failure(errno.EINVAL)
        put(self, level, translate(level, option), *value)

    socket.socket.getsockopt, socket.socket.setsockopt = getsockopt, setsockopt


def check_address(event, arguments):
    """Refuse abstract sockets, long socket paths, and binding any loopback address but the first."""
    if event not in ("socket.bind", "socket.connect"):
        return
    family, address = arguments[0].family, arguments[1]
    if family == socket.AF_UNIX:
        if len(os.fsencode(address)) >= SOCKET_PATH_BYTES:
            raise OSError("AF_UNIX path too long")
        if os.fsencode(address).startswith(b"\0"):
            raise failure(errno.ENOENT)
    elif event == "socket.bind" and str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
        raise failure(errno.EADDRNOTAVAIL)


def imitate_sendfile():
    """The target must be a socket (kern/uipc_syscalls.c)."""
    send = os.sendfile

    def sendfile(target, *arguments):
        if not stat.S_ISSOCK(os.fstat(target).st_mode):
            raise failure(errno.ENOTSOCK)
        return send(target, *arguments)

    os.sendfile = sendfile


def imitate_descriptor_limit():
    """The soft limit starts at 256. Any value is accepted and reported, but the kernel has its own cap."""
    get, put = resource.getrlimit, resource.setrlimit
    hard = get(resource.RLIMIT_NOFILE)[1]
    reported = {}

    def setrlimit(which, limits):
        if which != resource.RLIMIT_NOFILE:
            put(which, limits)
            return
        soft = FILES_PER_PROCESS if limits[0] == resource.RLIM_INFINITY else limits[0]
        put(which, (min(soft, FILES_PER_PROCESS, hard), hard))
        reported[which] = tuple(limits)

    setrlimit(resource.RLIMIT_NOFILE, (256, resource.RLIM_INFINITY))
    resource.getrlimit, resource.setrlimit = lambda which: reported.get(which) or get(which), setrlimit


def imitate_large_pages():
    """LMDB gives a new file the system's page size, and takes that of any other from its meta pages."""
    open_environment, real_bytes = lmdb.open, mmap.PAGESIZE

    def open_with_large_pages(path, **options):
        file = Path(os.fsdecode(path))
        is_new = not file.exists() or not file.stat().st_size
        if is_new and options.get("subdir") is False and not options.get("readonly"):
            open_environment(path, **options).close()
            pages = bytearray(2 * PAGE_BYTES)
            with file.open("r+b") as stream:
                for start in (0, PAGE_BYTES):
                    pages[start : start + 512] = stream.read(real_bytes)[:512]
                    struct.pack_into("I", pages, start + LMDB_PAGE_SIZE_OFFSET, PAGE_BYTES)
                stream.seek(0)
                stream.write(pages)
        return open_environment(path, **options)

    lmdb.open = open_with_large_pages
    mmap.PAGESIZE = mmap.ALLOCATIONGRANULARITY = PAGE_BYTES

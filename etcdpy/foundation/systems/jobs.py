"""A child process of Windows together with its descendants. The module is empty on other systems."""

import contextlib
import ctypes
import subprocess
import sys
import time
from collections.abc import Sequence
from ctypes import wintypes
from typing import Any, Final

# The size of the list of process ids. A server has at most four: two launchers, itself and its console.
PROCESSES_MAX: Final = 256
# Only ends the wait for a console that does not respond, or for a process that is stuck in a driver.
WAIT_S_MAX: Final = 20
_CREATE_SUSPENDED: Final = 0x4
_SYNCHRONIZE_AND_SUSPEND: Final = 0x100800
_PROCESS_ID_LIST: Final = 3
_EXTENDED_LIMITS: Final = 9
_KILL_ON_JOB_CLOSE: Final = 0x2000
# A process can send a key's event only to its own console, so this program joins the server's. Ctrl-Break (1)
# comes first, because a process inherits the setting that ignores Ctrl-C (0). Wine 8 has only Ctrl-C.
_INTERRUPT: Final = """
import ctypes, sys
kernel = ctypes.windll.kernel32
kernel.FreeConsole()
if kernel.AttachConsole(int(sys.argv[1])):
    kernel.GenerateConsoleCtrlEvent(1, 0) or kernel.GenerateConsoleCtrlEvent(0, 0)
"""


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("times", ctypes.c_int64 * 2),
        ("flags", wintypes.DWORD),
        ("working_set", ctypes.c_size_t * 2),
        ("processes", wintypes.DWORD),
        ("affinity", ctypes.c_size_t),
        ("classes", wintypes.DWORD * 2),
    )


class _ExtendedLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (("basic", _BasicLimits), ("io", ctypes.c_uint64 * 6), ("memory", ctypes.c_size_t * 4))


class _ProcessIds(ctypes.Structure):
    """JOBOBJECT_BASIC_PROCESS_ID_LIST."""

    _fields_ = (
        ("assigned", wintypes.DWORD),
        ("listed", wintypes.DWORD),
        ("ids", ctypes.c_size_t * PROCESSES_MAX),
    )


if sys.platform == "win32":
    import _winapi

    _kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateJobObjectW.restype = wintypes.HANDLE
    # The documented functions suspend only single threads.
    _native: Final = ctypes.WinDLL("ntdll")

    class Job(subprocess.Popen[bytes]):
        """A `Popen` whose `kill` and `terminate` also end the descendants, and wait until they are gone.

        Args:
            is_server: give it a hidden console of its own, so that `interrupt` reaches no other program.
                Nobody could stop it there, so it ends with this object or this process.
        """

        def __init__(self, command: Sequence[str] | str, *, is_server: bool, **options: Any) -> None:
            self._suspended: list[Any] = []
            # Like the handle of the process, which `Popen` keeps, it is closed with this object.
            self._job = _own(_check(_kernel.CreateJobObjectW(None, None)))
            job = wintypes.HANDLE(self._job)
            if is_server:
                limits = _ExtendedLimits(_BasicLimits(flags=_KILL_ON_JOB_CLOSE))
                _check(
                    _kernel.SetInformationJobObject(
                        job, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits)
                    )
                )
            # It starts suspended, because a child that it starts before it is in the job would stay outside.
            flags = _CREATE_SUSPENDED | (subprocess.CREATE_NO_WINDOW if is_server else 0)
            super().__init__(command, creationflags=flags, **options)
            process = wintypes.HANDLE(self._handle)  # type: ignore[attr-defined]
            try:
                _check(_kernel.AssignProcessToJobObject(job, process))
            except BaseException:
                super().terminate()
                self.wait()
                raise
            _native.NtResumeProcess(process)

        def interrupt(self) -> None:
            """Press Ctrl-Break on a server's console, unless the server has exited."""
            if self.poll() is None:
                command = [sys.executable, "-I", "-S", "-c", _INTERRUPT, str(self.pid)]
                nothing: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    subprocess.run(
                        command, creationflags=subprocess.CREATE_NO_WINDOW, timeout=WAIT_S_MAX, **nothing
                    )

        def suspend(self) -> None:
            """Freeze all processes. Windows counts suspensions, but here one `resume` undoes any number."""
            if not self._suspended:
                self._suspended = self._open_processes()
                for process in self._suspended:
                    _native.NtSuspendProcess(wintypes.HANDLE(process))

        def resume(self) -> None:
            """Let the frozen processes continue."""
            while self._suspended:
                process = self._suspended.pop()
                _native.NtResumeProcess(wintypes.HANDLE(process))

        def terminate(self) -> None:
            """Kill all processes, unless the first one has exited."""
            if self.poll() is not None:
                return
            processes = self._open_processes()
            _check(_kernel.TerminateJobObject(wintypes.HANDLE(self._job), 1))
            deadline = time.monotonic() + WAIT_S_MAX
            for process in processes:
                _winapi.WaitForSingleObject(process, max(int(1000 * (deadline - time.monotonic())), 0))

        kill = terminate

        def _open_processes(self) -> list[Any]:
            found = _ProcessIds()
            job = wintypes.HANDLE(self._job)
            # If the list is too short, this fails, but has filled it.
            _kernel.QueryInformationJobObject(
                job, _PROCESS_ID_LIST, ctypes.byref(found), ctypes.sizeof(found), None
            )
            processes = []
            for pid in found.ids[: found.listed]:
                with contextlib.suppress(OSError):  # it has just exited
                    processes.append(_own(_winapi.OpenProcess(_SYNCHRONIZE_AND_SUSPEND, False, pid)))
            return processes

    def _own(handle: int) -> Any:
        return subprocess.Handle(handle)  # type: ignore[attr-defined]

    def _check(result: int | None) -> int:
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result

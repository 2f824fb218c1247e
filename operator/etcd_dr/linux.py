"""Linux system calls, with a ctypes fallback for Python builds that lack them, such as conda's.

Python exposes these calls only if it was built against a C library that supports them.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Callable

# System call numbers from asm-generic/unistd.h. glibc has no wrappers for these calls before version 2.36.
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434


def _call_libc(name: str, *arguments: int | bytes | None) -> int:
    function = getattr(ctypes.CDLL(None, use_errno=True), name)
    function.restype = ctypes.c_long
    c_arguments = [ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments]
    result = int(function(*c_arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _memfd_create(name: str) -> int:
    close_on_exec = 1
    return _call_libc("memfd_create", os.fsencode(name), close_on_exec)


def _copy_file_range(source: int, target: int, count: int) -> int:
    return _call_libc("copy_file_range", source, None, target, None, count, 0)


def _pidfd_open(pid: int) -> int:
    return _call_libc("syscall", _PIDFD_OPEN, pid, 0)


def _pidfd_send_signal(pidfd: int, signal_number: int) -> None:
    _call_libc("syscall", _PIDFD_SEND_SIGNAL, pidfd, signal_number, None, 0)


memfd_create: Callable[[str], int] = getattr(os, "memfd_create", _memfd_create)
copy_file_range: Callable[[int, int, int], int] = getattr(os, "copy_file_range", _copy_file_range)
pidfd_open: Callable[[int], int] = getattr(os, "pidfd_open", _pidfd_open)
pidfd_send_signal: Callable[[int, int], None] = getattr(signal, "pidfd_send_signal", _pidfd_send_signal)

"""Prints the ways in which this process can look into another: pry.py PID. Runs on the system's Python, as any user."""

import contextlib
import ctypes
import errno
import os
import sys

PTRACE_SEIZE, SYS_PIDFD_GETFD = 0x4206, 438
pid, libc = int(sys.argv[1]), ctypes.CDLL(None, use_errno=True)

for name in "mem", "environ":
    with contextlib.suppress(PermissionError), open(f"/proc/{pid}/{name}", "rb"):
        print(name)
with contextlib.suppress(PermissionError):
    os.readlink(f"/proc/{pid}/fd/1")
    print("fd")
if libc.syscall(SYS_PIDFD_GETFD, os.pidfd_open(pid), 1, 0) >= 0:
    print("pidfd_getfd")
nowhere = (ctypes.c_size_t * 2)(1, 1)  # The kernel checks the permission before the address.
if libc.process_vm_readv(pid, nowhere, 1, nowhere, 1, None) >= 0 or ctypes.get_errno() == errno.EFAULT:
    print("process_vm_readv")
if libc.ptrace(PTRACE_SEIZE, pid, None, None) == 0:
    print("ptrace")

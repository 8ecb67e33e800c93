"""Fork safety: a forked child shares no lock, thread or connection with its parent."""

from __future__ import annotations

import contextlib
import os
import threading
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    import socket

T = TypeVar("T")

# A fork waits for this lock. A child would wait for ever for a module that another thread of its parent was importing.
importing = threading.RLock()
# A child closes its copies of these sockets, and sends nothing on them.
sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
_forks = 0


class PerProcess(Generic[T]):
    """Creates a value on first use in each process. If threads race, all get the same result."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def __call__(self) -> T:
        key = os.getpid(), _forks  # a process ID can be reused, and a fork in C may skip Python's hooks
        if key not in self._values:
            self._values.setdefault(key, self._make())
        return self._values[key]


def _in_child() -> None:
    global _forks
    _forks += 1
    importing.release()
    for inherited in list(sockets):
        with contextlib.suppress(OSError):
            os.close(inherited.detach())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=importing.acquire, after_in_parent=importing.release, after_in_child=_in_child)

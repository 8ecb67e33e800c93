"""The two ways in which a process keeps a version in use: holds and callbacks."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Protocol

from ._secret import Fields


class _Tracker(Protocol):
    """What a hold needs from the tracker that issued it."""

    def outdated(self, version: int) -> bool: ...

    def release(self, hold: weakref.ref[Hold]) -> None: ...


class Hold:
    """Keeps one version in use until release(), the end of a with block, or garbage collection.

    Follower.hold returns it.

    Attributes:
        fields: The values to log in with.
        version: Their version, from 1.
        label: What `hizo secret consumers` shows if this hold lags behind. It may be changed.
    """

    def __init__(self, follower: object, tracker: _Tracker, fields: Fields, label: str) -> None:
        self.fields = fields
        self.version = fields.version
        self.label = label
        self._follower = follower  # keeps it from garbage collection
        self._tracker = tracker

    @property
    def outdated(self) -> bool:
        """Whether the held version was replaced, or access to it is denied. It sends no request."""
        return self._tracker.outdated(self.version)

    def release(self) -> None:
        """Releases the version. It never blocks, so a finalizer may call it.

        A second call, or a call in a forked child, does nothing.
        """
        self._tracker.release(weakref.ref(self))

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Callback:
    """A function of on_change(), and the last version that it has accepted.

    If denials is true, the function is also called once after each denial, with no fields.
    """

    def __init__(self, function: Callable[[Fields], object], version: int, denials: bool) -> None:
        self.function = function
        self.version = version
        self.denials = denials
        self.denied = False  # whether the function was called for the current denial
        self.label = f"callback {getattr(function, '__qualname__', type(function).__name__)}"

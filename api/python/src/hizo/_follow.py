"""A secret that stays current while the process runs."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from ._errors import Invalid
from ._fork import PerProcess
from ._reference import parse
from ._secret import Fields

if TYPE_CHECKING:
    from ._client import Client
    from ._tracker import Tracker


class Hold:
    """Keeps one version in use, until release(), the end of a with block, or garbage collection.

    Attributes:
        fields: The values to log in with.
        version: Their version.
        label: What `hizo secret consumers` shows if this hold lags behind. It may be changed.
    """

    def __init__(self, follower: Follower, tracker: Tracker, fields: Fields, label: str) -> None:
        self.fields = fields
        self.version = fields.version
        self.label = label
        self._follower = follower  # keeps it from garbage collection
        self._tracker = tracker

    @property
    def outdated(self) -> bool:
        """Whether another version is the current one by now."""
        return self._tracker.outdated(self.version)

    def release(self) -> None:
        """Never blocks, so a finalizer may call it. A second call, or one in a forked child, does nothing."""
        self._tracker.release(weakref.ref(self))

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Callback:
    """A function of on_change(), and the last version that it has accepted."""

    def __init__(self, function: Callable[[Fields], object], version: int) -> None:
        self.function = function
        self.version = version
        self.label = f"callback {getattr(function, '__qualname__', type(function).__name__)}"


# Followers with callbacks go on although nobody refers to them.
_listening: set[Follower] = set()


class Follower:
    """The result of follow(). It is safe for threads, and it can be forked and pickled.

    In another process it starts again at its first use, without holds. A pickle has the reference, and no value or callback.

    Attributes:
        name: "VAULT/PATH".
    """

    def __init__(self, client: Client, reference: str) -> None:
        self.name, self._field, version = parse(reference)
        if version:
            raise Invalid("INVALID", f"version {version} of {self.name} never changes", "leave the version out, or use get()")
        self._client = client
        self._reference = reference
        self._callbacks: list[Callback] = []
        self._attached: PerProcess[list[Tracker]] = PerProcess(list)
        self._closed = False

    def _tracker(self) -> Tracker:
        if self._closed:
            raise Invalid("CLOSED", f"this follower of {self.name} is closed", "call follow() again")
        if not (attached := self._attached()):
            attached.append(self._client._trackers().attach(self.name, self, self._callbacks))
        return attached[0]

    def current(self) -> Fields:
        """Returns the current version from memory, also during an outage.

        Raises Denied or NotFound once the process has learnt that the grant or the secret is gone.
        """
        return self._tracker().current()

    def __call__(self) -> str:
        """Returns the current text of the reference's field, for libraries that take a function instead of a key."""
        if not self._field:
            raise Invalid("INVALID", f"this follower of {self.name} names no field", f'write follow("{self.name}#FIELD")')
        return self.current()[self._field].reveal()

    def hold(self, label: str = "connection") -> Hold:
        """Keeps the current version in use. Call it before you connect, and release it when the connection is closed.

        `hizo secret consumers` shows the label of a hold that lags behind. Put no value into a label.
        """
        return self._tracker().hold(self, label)

    def refresh(self) -> Fields:
        """Asks the cluster now, for example after a failed login."""
        return self._tracker().refresh()

    def on_change(self, function: Callable[[Fields], object]) -> Callable[[], None]:
        """Calls function with each new version, and returns a function that cancels this.

        It runs in a background thread and must return soon. Versions that follow each other quickly may be skipped. The old
        version stays in use until function returns. If it raises, it is called again every second.
        """
        callback = self._tracker().listen(self._callbacks, function)
        _listening.add(self)

        def cancel() -> None:
            with contextlib.suppress(ValueError):
                self._callbacks.remove(callback)
            if not self._callbacks:
                _listening.discard(self)

        return cancel

    def close(self) -> None:
        """Stops following, and never blocks. Holds count until they are released."""
        self._closed = True
        _listening.discard(self)
        for tracker in self._attached():
            tracker.detach(weakref.ref(self))

    def __enter__(self) -> Follower:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[object, ...]:
        return Follower, (self._client, self._reference)

    def __repr__(self) -> str:
        return f"<follower of {self._reference}>"

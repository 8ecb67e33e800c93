"""A secret that stays current while the process runs."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from ._errors import Invalid
from ._fork import PerProcess
from ._hold import Callback, Hold
from ._reference import parse
from ._secret import Fields

if TYPE_CHECKING:  # _tracker is loaded on first use, to keep `import hizo` cheap
    from ._tracker import Tracker, Trackers


class _Client(Protocol):
    """What a follower needs from its client. It must be picklable."""

    def _trackers(self) -> Trackers: ...


# Followers with callbacks stay alive even if nothing else refers to them.
_listening: set[Follower] = set()


class Follower:
    """A secret that stays current. follow() returns it. It is thread-safe, fork-safe and picklable.

    In another process it restarts on first use, without holds. That use sends a request, and can
    raise the errors of Client.follow. A pickle contains the reference and the client's settings,
    but no value or callback.

    After close(), all other methods raise Invalid with the reason "CLOSED".

    Attributes:
        name: "VAULT/PATH".
    """

    def __init__(self, client: _Client, reference: str) -> None:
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
        """Returns the current version from memory, even during an outage.

        Raises Denied or NotFound once the process has learned that the login, the grant or the
        secret is gone, and until access is restored. Raises Invalid if the follower or its client
        is closed.
        """
        return self._tracker().current()

    def __call__(self) -> str:
        """Returns the current text of the field, for libraries that take a function as API key.

        Raises the errors of current(), MissingField if the version lacks the field, and Invalid if
        the reference names no field or the value is not UTF-8.
        """
        if not self._field:
            raise Invalid("INVALID", f"this follower of {self.name} names no field", f'write follow("{self.name}#FIELD")')
        return self.current()[self._field].reveal()

    def hold(self, label: str = "connection") -> Hold:
        """Keeps the current version in use. Hold it before connecting; release it after closing.

        `hizo secret consumers` shows the labels of the holds that lag behind, up to 200 printable
        ASCII characters in total. Never put a secret value into a label.

        Raises the errors of current().
        """
        return self._tracker().hold(self, label)

    def refresh(self) -> Fields:
        """Fetches the current version, bypassing caches, for example after a failed login.

        Concurrent calls can share a request. Raises Denied, NotFound or Unavailable.
        """
        return self._tracker().refresh()

    def on_change(self, function: Callable[[Fields], object]) -> Callable[[], None]:
        """Calls function with each new version, and returns a function that unregisters it.

        function runs in a background thread and must return quickly. Versions in quick succession
        may be skipped. The old version stays in use until function returns. If it raises, it is
        called again every second.
        """
        return self._listen(function, denials=False)

    def _listen(self, function: Callable[[Fields], object], denials: bool) -> Callable[[], None]:
        callback = self._tracker().listen(self._callbacks, function, denials)
        _listening.add(self)

        def cancel() -> None:
            with contextlib.suppress(ValueError):
                self._callbacks.remove(callback)
            if not self._callbacks:
                _listening.discard(self)

        return cancel

    def close(self) -> None:
        """Stops following, and never blocks. Holds stay in effect until they are released."""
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

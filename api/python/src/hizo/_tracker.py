"""Keeps one secret current in one process, and reports the oldest version that the process uses.

One thread waits for changes and fetches them. Another runs the callbacks and reports. So a slow callback does not keep the new
version from new connections.
"""

from __future__ import annotations

import collections
import contextlib
import logging
import multiprocessing.util
import os
import queue
import re
import threading
import time
import weakref
from collections.abc import Callable

from ._errors import Error, Invalid, is_denial
from ._hold import Callback, Hold
from ._http import pauses
from ._secret import Fields
from ._transport import Subscription

_log = logging.getLogger("hizo")

# In seconds.
_HEARTBEAT = 30
_NOTE_AFTER = 2  # most connections drain sooner, and then cost no report
_LONGEST_PAUSE = 10
_UNREACHABLE_PAUSE = 1  # an agent that is denied at startup listens for only 3 s
_STOP_TIMEOUT = 5

_MAX_NOTE = 200  # bytes
_NO_WATCH = ("OVERLOADED", "RATE_LIMITED", "BEHIND", "DISK_FULL")


def _limit(pause: float, error: Exception) -> float:
    """Shortens the pause after an attempt that has already spent its timeout on retries."""
    return min(pause, _UNREACHABLE_PAUSE) if isinstance(error, Error) and error.reason == "UNREACHABLE" else pause


class Tracker:
    """All followers of a secret share it. It ends when it has neither followers nor holds."""

    def __init__(self, name: str, subscription: Subscription) -> None:
        self._name = name
        self._subscription = subscription
        self._pid = os.getpid()
        self._stopped = threading.Event()
        self._exiting = False
        self._wakes: queue.SimpleQueue[None] = queue.SimpleQueue()  # put() is safe in finalizers
        self._calling = threading.Lock()  # held while callbacks run
        self._fetching = threading.Lock()  # keeps responses in order
        self._refreshed = float("-inf")  # when the last successful refresh began
        self._polled = float("-inf")  # when _poll last tried to fetch

        # Holds and reports are mutually exclusive, so that no version is held after it was reported as unused. Removing
        # from the dictionaries needs no lock.
        self._lock = threading.RLock()
        self._followers: dict[weakref.ref[object], list[Callback]] = {}
        self._holds: dict[weakref.ref[Hold], int] = {}  # with their versions
        self._fields = subscription.start()
        self._changed = time.monotonic()
        self._rejection: Error | None = None

        self._reporter = threading.Thread(
            target=self._report, args=[self._fields.version], name=f"hizo report {name}", daemon=True
        )

    def start(self) -> None:
        self._reporter.start()
        threading.Thread(target=self._watch, name=f"hizo watch {self._name}", daemon=True).start()

    def attach(self, follower: object, callbacks: list[Callback]) -> bool:
        """Returns False if the tracker has ended."""
        with self._lock:
            self._followers[weakref.ref(follower, self.detach)] = callbacks
            self._wakes.put(None)
            return not self._stopped.is_set()

    def detach(self, follower: weakref.ref[object], getpid: Callable[[], int] = os.getpid) -> None:
        # This runs as a weak reference's callback, possibly at exit, when the module's globals are gone.
        self._followers.pop(follower, None)
        if getpid() == self._pid:
            self._wakes.put(None)

    def needed(self) -> bool:
        return bool(self._followers or self._holds) and not self._stopped.is_set()

    def current(self) -> Fields:
        if self._stopped.is_set() and not self._exiting:  # other exit handlers may still save their work
            raise Invalid("CLOSED", f"the client that followed {self._name} is closed", "call follow() again")
        with self._lock:
            if rejection := self._rejection:
                raise type(rejection)(*rejection.args)
            return self._fields

    def hold(self, follower: object, label: str) -> Hold:
        with self._lock:
            hold = Hold(follower, self, self.current(), label)
            self._holds[weakref.ref(hold, self.release)] = hold.version
        return hold

    def release(self, hold: weakref.ref[Hold]) -> None:
        version = self._holds.pop(hold, None)
        if version and os.getpid() == self._pid and (self.outdated(version) or not self._followers):
            self._wakes.put(None)

    def outdated(self, version: int) -> bool:
        return version != self._fields.version or self._rejection is not None

    def refresh(self) -> Fields:
        asked = time.monotonic()
        with self._fetching:
            if self._refreshed <= asked:  # otherwise another thread has fetched for us
                began = time.monotonic()
                self._fetch(fresh=True)
                self._refreshed = began
        return self.current()

    def stop(self, exiting: bool) -> None:
        if os.getpid() == self._pid:
            self._exiting = exiting
            self._stopped.set()
            self._wakes.put(None)
            if threading.current_thread() is not self._reporter:
                self._reporter.join(_STOP_TIMEOUT)

    def _fetch(self, fresh: bool) -> None:
        try:
            fields = self._subscription.fetch(fresh)
        except Error as error:
            self._remember(error)
            raise
        with self._lock:
            if fields.version != self._fields.version:
                self._changed = time.monotonic()
            self._fields, self._rejection = fields, None
        self._wakes.put(None)

    def _remember(self, error: Exception) -> None:
        """Drops the value after a denial, and keeps only its version number."""
        if isinstance(error, Error) and is_denial(error):
            with self._lock:
                self._rejection = type(error)(*error.args)  # a traceback would keep the caller's holds alive
                self._fields = Fields(self._name, self._fields.version, {})
            self._wakes.put(None)

    def _watch(self) -> None:
        pause = pauses(_LONGEST_PAUSE)
        while True:
            try:
                with contextlib.closing(self._subscription.changes()) as changes:
                    for version in changes:
                        self._catch_up(version)
                        pause = pauses(_LONGEST_PAUSE)
                wait = next(pause)
            except Exception as error:
                self._remember(error)
                self._warn("changes can't be followed", error)
                self._poll(error)
                wait = _limit(next(pause), error)
            if self._stopped.wait(wait):
                return

    def _poll(self, error: Exception) -> None:
        """Fetches at most once per heartbeat while the nodes reject watches, because a fetch may still work."""
        if isinstance(error, Error) and error.reason in _NO_WATCH and time.monotonic() - self._polled >= _HEARTBEAT:
            self._polled = time.monotonic()
            with contextlib.suppress(Exception):  # _fetch drops the value after a denial
                self.refresh()

    def _catch_up(self, version: int) -> None:
        """Fetches until it succeeds. The stream stays open meanwhile, because closing it would release our holds at the agent."""
        for pause in pauses(_LONGEST_PAUSE):
            try:
                with self._fetching:
                    if version != self._fields.version or self._rejection:
                        self._fetch(fresh=False)
                return
            except Error as error:
                self._warn("the current version can't be fetched", error)
                wait = _limit(pause, error)
            if self._stopped.wait(wait):
                return

    def _report(self, version: int) -> None:
        reported, beat, wait = (version, ""), time.monotonic(), 0.0
        pause = pauses(_LONGEST_PAUSE)
        while self._wait(wait):
            self.run_callbacks()
            use = self.oldest()
            wait = _NOTE_AFTER / 2 if self.outdated(use[0]) else _HEARTBEAT / 3
            try:
                if use != reported:
                    self._subscription.report(*use)
                    reported = use
                if time.monotonic() - beat >= _HEARTBEAT:
                    self._subscription.heartbeat()
                    beat = time.monotonic()
                    self._check_access(denied=False)
                pause = pauses(_LONGEST_PAUSE)
            except Exception as error:
                self._warn("the version in use can't be reported", error)
                wait = next(pause)
                if isinstance(error, Error) and is_denial(error):
                    self._check_access(denied=True)
        self._subscription.close()

    def _check_access(self, denied: bool) -> None:
        """Fetches if the outcome of a report contradicts the last fetch.

        A policy with a condition on the time denies or restores access without any event. Only a fetch decides, because a report
        can be denied for other reasons. In that case the fetch succeeds, and is repeated at most once per heartbeat.
        """
        if denied != (self._rejection is not None) and (not denied or time.monotonic() - self._refreshed >= _HEARTBEAT):
            with contextlib.suppress(Exception):  # _fetch drops the value after a denial
                self.refresh()

    def _wait(self, seconds: float) -> bool:
        """Returns whether the tracker is still running."""
        with contextlib.suppress(queue.Empty):
            self._wakes.get(timeout=seconds)
            for _ in range(self._wakes.qsize()):  # they pile up during an outage, and one round serves them all
                self._wakes.get_nowait()
        with self._lock:
            if not self.needed():
                self._stopped.set()
        return not self._stopped.is_set()

    def _callbacks(self) -> list[Callback]:
        return [callback for callbacks in self._followers.copy().values() for callback in callbacks.copy()]

    def listen(self, callbacks: list[Callback], function: Callable[[Fields], object], denials: bool) -> Callback:
        with self._lock:
            callbacks.append(callback := Callback(function, self._fields.version, denials))
        return callback

    def run_callbacks(self) -> None:
        with self._calling:
            for callback in self._callbacks():
                with self._lock:
                    fields, denied = self._fields, self._rejection is not None
                callback.denied &= denied
                if (callback.denials and not callback.denied) if denied else callback.version != fields.version:
                    try:
                        callback.function(fields)
                        callback.version, callback.denied = callback.version if denied else fields.version, denied
                    except BaseException as error:  # sys.exit() would end only this thread, and with it all reports
                        self._warn(f"the {callback.label} has failed", error)

    def oldest(self) -> tuple[int, str]:
        """Returns the oldest version in use, and a note that names its users if they lag."""
        with self._lock:
            uses = [(hold.version, hold.label) for ref in self._holds.copy() if (hold := ref())]
            uses += [(callback.version, callback.label) for callback in self._callbacks()]
            current, changed = self._fields.version, self._changed
        oldest = min([current, *(version for version, _ in uses)])
        if oldest == current or time.monotonic() - changed < _NOTE_AFTER:
            return oldest, ""
        labels = collections.Counter(label for version, label in uses if version == oldest)
        note = "; ".join(label if count == 1 else f"{count} x {label}" for label, count in labels.most_common())
        return oldest, re.sub("[^ -~]", "?", note)[:_MAX_NOTE]

    def _warn(self, what: str, error: BaseException) -> None:
        if not self._stopped.is_set():
            # The text of another library's error may hold a password.
            _log.warning(
                "%s: %s, trying again: %s", self._name, what, error if isinstance(error, Error) else type(error).__name__
            )


class Trackers:
    """The trackers of one client in one process."""

    def __init__(self, subscribe: Callable[[str], Subscription]) -> None:
        self._subscribe = subscribe
        self._lock = threading.Lock()
        self._by_name: dict[str, Tracker] = {}

    def attach(self, name: str, follower: object, callbacks: list[Callback]) -> Tracker:
        with self._lock:
            tracker = self._by_name.get(name)
            if tracker and tracker.attach(follower, callbacks):
                return tracker
            tracker = Tracker(name, self._subscribe(name))
            tracker.attach(follower, callbacks)
            tracker.start()
            if not self._by_name:
                # Unlike atexit, this also runs at the end of multiprocessing's workers.
                multiprocessing.util.Finalize(None, self._at_exit, exitpriority=0)
            self._by_name[name] = tracker
            return tracker

    def get(self, name: str) -> Tracker | None:
        tracker = self._by_name.get(name)
        return tracker if tracker and tracker.needed() else None

    def stop(self, exiting: bool = False) -> None:
        for tracker in self._by_name.copy().values():
            tracker.stop(exiting)

    def _at_exit(self) -> None:
        # In older Pythons, a worker comes here before it waits for its threads. Their holds must stay in effect.
        if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
            self.stop(exiting=True)

"""What the adapters share: each connection holds the version that it logged in with, until the connection is closed."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from types import FrameType
from typing import TypeVar

from . import Error, Fields, Follower, Hold, aio, follow

T = TypeVar("T")
Source = str | Follower | aio.Follower
FIELDS = ("username", "password")

# Seconds. One sweep is not enough: a connection that is on its way into the pool is neither idle nor given back later.
_SWEEP_INTERVAL = 0.5
_LIBRARIES = {"hizo", "sqlalchemy", "psycopg", "psycopg_pool", "redis", "boto3", "botocore", "contextlib", "asyncio", "threading"}
_log = logging.getLogger("hizo")


def follower_of(secret: Source) -> Follower:
    if isinstance(secret, str):
        return follow(secret)
    return secret.sync if isinstance(secret, aio.Follower) else secret


def label(library: str) -> str:
    """Returns the source line that called the library."""
    stacks: list[FrameType | None] = [sys._getframe()]
    # SQLAlchemy runs async calls in a greenlet, whose stack does not reach the caller.
    if (greenlet := sys.modules.get("greenlet")) and (parent := greenlet.getcurrent().parent):
        stacks.append(parent.gr_frame)
    for frame in stacks:
        while frame:
            if frame.f_globals.get("__name__", "").partition(".")[0] not in _LIBRARIES:
                return f"{library} at {os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
            frame = frame.f_back
    return library


def replaced(follower: Follower, version: int) -> bool:
    """Fetches the secret after a failed login with version, and says whether there is another version to try."""
    _log.warning("a login with %s@%d failed: fetching the secret again", follower.name, version)
    try:
        return follower.current().version != version or follower.refresh().version != version
    except Error as error:  # The caller expects the error of its own library.
        _log.warning("can't fetch %s: %s", follower.name, error)
        return False


def maybe_rejected(error: Exception) -> bool:
    """Reports whether error may be an authentication failure. Drivers have no common type for it."""
    return not isinstance(error, OSError) and getattr(getattr(error, "pgconn", None), "used_password", True)


class Login:
    """The hold of one connection. Only the connection refers to it, so the hold also ends if the connection becomes garbage."""

    def __init__(self, hold: Hold) -> None:
        hold.fields = Fields(hold.fields.name, hold.version, {})  # A closed connection can stay in its pool after a denial.
        self._hold = hold
        self._owner: int | None = os.getpid()

    @property
    def outdated(self) -> bool:
        """Whether this process should close the connection. A forked child must leave the sessions of its parent alone."""
        return self._owner == os.getpid() and self._hold.outdated

    def taken(self, by: str) -> None:
        """Notes which line takes the connection from a pool, for `hizo secret consumers`."""
        self._hold.label = by

    def end(self) -> None:
        self._owner = None
        self._hold.release()


class Logins:
    """Opens the connections of one pool, and has the pool close the outdated ones.

    rejected reports whether a login error should trigger a new fetch of the secret.
    """

    def __init__(
        self, secret: Source, fields: tuple[str, str], library: str, rejected: Callable[[Exception], bool] = maybe_rejected
    ) -> None:
        self._follower, self._fields, self._library, self._rejected = follower_of(secret), fields, library, rejected
        self._logins: set[weakref.ref[Login]] = set()  # Unlike a WeakSet, a set can be copied while other threads add to it.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._sweep: Callable[[], Callable[[], object] | None] = lambda: None
        self._sweeper: threading.Thread | None = None
        current = self._follower.current()
        for field in fields:
            current[field]  # A missing field raises now, and not later in a worker of the pool.

    def connect(self, connect: Callable[[str, str], T], *, retry: bool = True) -> tuple[T, Login]:
        """Calls connect(user, password). After a rejected login, retries once if there is a newer version."""
        hold = self._follower.hold(label(self._library))
        try:
            return connect(*self._reveal(hold)), self._keep(hold)
        except BaseException as error:
            hold.release()
            if not (retry and self._is_rejection(error) and replaced(self._follower, hold.version)):
                raise
        return self.connect(connect, retry=False)

    async def connect_async(self, connect: Callable[[str, str], Awaitable[T]], *, retry: bool = True) -> tuple[T, Login]:
        self._loop = asyncio.get_running_loop()
        hold = self._follower.hold(label(self._library))
        try:
            return await connect(*self._reveal(hold)), self._keep(hold)
        except BaseException as error:
            hold.release()
            if not (retry and self._is_rejection(error) and await asyncio.to_thread(replaced, self._follower, hold.version)):
                raise
        return await self.connect_async(connect, retry=False)

    def drain_with(self, sweep: Callable[[], object]) -> None:
        """Calls sweep after each change or denial, and again until no outdated connection is open.

        sweep is a method that closes idle outdated connections. Its object may become garbage. An async method runs in the event
        loop of the connections.
        """
        self._sweep = weakref.WeakMethod(sweep)
        start = weakref.WeakMethod(self._start_draining)
        cancel = self._follower._listen(lambda _: method() if (method := start()) else None, denials=True)
        weakref.finalize(self, cancel)

    def _is_rejection(self, error: BaseException) -> bool:
        return isinstance(error, Exception) and self._rejected(error)

    def _reveal(self, hold: Hold) -> list[str]:
        return [hold.fields[field].reveal() for field in self._fields]

    def _keep(self, hold: Hold) -> Login:
        login = Login(hold)
        self._logins.add(weakref.ref(login, self._logins.discard))
        if login.outdated:  # The version has changed during the login.
            self._start_draining()
        return login

    def _start_draining(self) -> None:
        sweeper = self._sweeper = threading.Thread(target=self._drain, name="hizo-drain", daemon=True)
        sweeper.start()

    def _drain(self) -> None:
        while self._sweeper is threading.current_thread() and self._sweep() and self._any_outdated():
            try:
                self._sweep_once()
            except Exception as error:  # Its text may hold a password.
                _log.warning("can't close the old connections of %s: %s", self._follower.name, type(error).__name__)
            time.sleep(_SWEEP_INTERVAL)

    def _any_outdated(self) -> bool:
        return any((login := ref()) and login.outdated for ref in self._logins.copy())

    def _sweep_once(self) -> None:
        sweep, loop = self._sweep(), self._loop
        if not sweep or (loop and not loop.is_running()):
            return
        result = sweep()
        if loop and asyncio.iscoroutine(result):
            with contextlib.suppress(concurrent.futures.CancelledError):  # The loop ends.
                asyncio.run_coroutine_threadsafe(result, loop).result()

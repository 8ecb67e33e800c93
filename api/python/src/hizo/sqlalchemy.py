"""Engines of SQLAlchemy 2 that follow a rotation."""

from __future__ import annotations

import contextlib
import os
import weakref
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import Dialect, Engine, event, util
from sqlalchemy.pool import ConnectionPoolEntry, NullPool, QueuePool
from sqlalchemy.util.queue import Empty

from ._logins import FIELDS, Login, Logins, Source, label

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

__all__ = ["follow"]

_E = TypeVar("_E", bound="Engine | AsyncEngine")
_KEY = "hizo.login"
_engines: weakref.WeakSet[Engine] = weakref.WeakSet()


def follow(engine: _E, secret: Source, *, fields: tuple[str, str] = FIELDS) -> _E:
    """Makes a sync or async engine log in with the current version of a secret, and returns it.

    Call it before the engine's first connection. After a rotation, idle connections are closed at
    once, and the others on their return. A forked child starts with an empty pool.

    Args:
        engine: Its driver must take the arguments `user` and `password`.
        secret: A name such as "ml/db", or a follower.
        fields: The names of the fields with the user and the password.

    Raises:
        hizo.Error: The secret cannot be fetched, or lacks one of the fields.
        ValueError: The engine already follows a secret, or its pool is neither a QueuePool nor a
            NullPool.
    """
    inner = engine if isinstance(engine, Engine) else engine.sync_engine
    if not isinstance(inner.pool, QueuePool | NullPool):
        raise ValueError(f"a {type(inner.pool).__name__} never gives up its connections; use the default pool or a NullPool")
    if inner in _engines:
        raise ValueError("the engine follows a secret already; make another engine")
    listeners = _Listeners(inner, Logins(secret, fields, "SQLAlchemy"))
    for name in ("do_connect", "checkout", "checkin", "detach", "close", "close_detached"):
        event.listen(inner, name, getattr(listeners, name))
    _engines.add(inner)
    return engine


class _Listeners:
    def __init__(self, engine: Engine, logins: Logins) -> None:
        self._engine, self._logins = engine, logins
        self._by_id: weakref.WeakValueDictionary[int, Login] = weakref.WeakValueDictionary()
        logins.drain_with(self._sweep_async if engine.dialect.is_async else self._sweep)

    def do_connect(self, dialect: Dialect, entry: ConnectionPoolEntry, args: list[Any], params: dict[str, Any]) -> object:
        def connect(user: str, password: str) -> object:
            # SQLAlchemy 2.0 shares params between all connections, so the login goes into a copy.
            return dialect.connect(*args, **{**params, "user": user, "password": password})

        if dialect.is_async:
            connection, login = util.await_only(self._logins.connect_async(lambda *both: util.greenlet_spawn(connect, *both)))
        else:
            connection, login = self._logins.connect(connect)
        entry.info[_KEY] = self._by_id[id(connection)] = login
        return connection

    def checkout(self, _connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
        if login := entry.info.get(_KEY):
            login.taken(label("SQLAlchemy"))

    def checkin(self, _connection: object, entry: ConnectionPoolEntry) -> None:
        self._close_if_outdated(entry)

    def detach(self, connection: object, entry: ConnectionPoolEntry) -> None:
        # The detached connection has a copy of info, and the entry goes on without it.
        if entry.info.get(_KEY) is self._by_id.get(id(connection)):
            entry.info.pop(_KEY, None)

    def close(self, connection: object, _entry: object) -> None:
        self.close_detached(connection)

    def close_detached(self, connection: object) -> None:
        if login := self._by_id.pop(id(connection), None):
            login.end()

    def _close_if_outdated(self, entry: ConnectionPoolEntry) -> None:
        if (login := entry.info.get(_KEY)) and login.outdated:
            self._by_id.pop(id(entry.dbapi_connection), None)  # The event "close" comes before the connection is closed.
            try:
                entry.close()
            finally:
                login.end()

    def _sweep(self) -> None:
        # The public Engine.dispose() would make a second pool. Connections that are in use would return to the first one and stay
        # open there. So this takes the idle entries out of the pool's own queue, where no other thread can get them.
        pool = self._engine.pool
        if not isinstance(pool, QueuePool):
            return
        idle = []
        try:
            with contextlib.suppress(Empty):
                for _ in range(pool.checkedin()):
                    idle.append(pool._pool.get(block=False))
            for entry in idle:
                self._close_if_outdated(entry)
        finally:
            for entry in idle:
                pool._return_conn(entry)

    async def _sweep_async(self) -> None:
        await util.greenlet_spawn(self._sweep)


def _forget_inherited_connections() -> None:
    for engine in _engines:
        engine.dispose(close=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_inherited_connections)

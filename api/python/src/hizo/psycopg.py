"""Connections and pools of psycopg 3 that follow a rotation.

Throughout, secret is a name such as "ml/db", or a follower, and fields names its fields for the
user and the password. All other arguments are those of psycopg. hizo.Error is raised if the secret
cannot be fetched or lacks one of the fields.
"""

from __future__ import annotations

import asyncio
from typing import Any

import psycopg
import psycopg_pool

from ._logins import FIELDS, Login, Logins, Source, label

__all__ = ["AsyncConnection", "AsyncConnectionPool", "Connection", "ConnectionPool", "connect"]


class Connection(psycopg.Connection[Any]):
    """A connection that holds its version of the secret until it is closed."""

    _login: Login

    @classmethod
    def connect(  # type: ignore[override]
        cls, conninfo: str = "", *, secret: Source | Logins, fields: tuple[str, str] = FIELDS, **kwargs: Any
    ) -> Connection:
        """Connects with the current version of secret, which overrides any other user and password.

        If the login is rejected and the cluster has another version, it retries once. Raises
        hizo.Error, and the errors of psycopg.
        """
        logins = secret if isinstance(secret, Logins) else Logins(secret, fields, "psycopg")
        plain = super().connect
        connection, login = logins.connect(lambda *both: plain(conninfo, **_with_login(kwargs, *both)))
        connection._login = login
        return connection

    @property
    def outdated(self) -> bool:
        """Whether the connection is open with an old version.

        If so, replace it between transactions. It is always False in a forked child.
        """
        return self._login.outdated

    def close(self) -> None:
        """Closes the connection, and releases its version of the secret."""
        super().close()
        self._end_if_closed()

    def __exit__(self, *error: Any) -> None:
        super().__exit__(*error)  # does not call close() for a broken connection
        self._end_if_closed()

    def _end_if_closed(self) -> None:
        if self.closed:
            self._login.end()


connect = Connection.connect


class AsyncConnection(psycopg.AsyncConnection[Any]):
    """Connection for asyncio."""

    _login: Login

    @classmethod
    async def connect(  # type: ignore[override]
        cls, conninfo: str = "", *, secret: Source | Logins, fields: tuple[str, str] = FIELDS, **kwargs: Any
    ) -> AsyncConnection:
        """Connection.connect for asyncio, with the same retry and the same errors."""
        logins = secret if isinstance(secret, Logins) else await asyncio.to_thread(Logins, secret, fields, "psycopg")
        plain = super().connect
        connection, login = await logins.connect_async(lambda *both: plain(conninfo, **_with_login(kwargs, *both)))
        connection._login = login
        return connection

    @property
    def outdated(self) -> bool:
        """Whether the connection is open with an old version. See Connection.outdated."""
        return self._login.outdated

    async def close(self) -> None:
        """Closes the connection, and releases its version of the secret."""
        await super().close()
        self._end_if_closed()

    async def __aexit__(self, *error: Any) -> None:
        await super().__aexit__(*error)
        self._end_if_closed()

    def _end_if_closed(self) -> None:
        if self.closed:
            self._login.end()


class ConnectionPool(psycopg_pool.ConnectionPool[Connection]):
    """After a rotation, the pool replaces idle connections at once, and the others on their return.

    A connection_class must be a subclass of this module's Connection. Like any psycopg pool, it
    does not survive a fork.
    """

    def __init__(self, conninfo: str = "", *, secret: Source, fields: tuple[str, str] = FIELDS, **options: Any) -> None:
        logins = Logins(secret, fields, "psycopg")
        logins.drain_with(self._sweep)
        super().__init__(conninfo, **_pool_options(options, Connection, logins))

    def getconn(self, timeout: float | None = None) -> Connection:
        """Takes a connection, and records the calling line for `hizo secret consumers`.

        Raises psycopg_pool.PoolTimeout after timeout seconds; None means the pool's timeout.
        """
        connection = super().getconn(timeout)
        connection._login.taken(label("psycopg"))
        return connection

    def putconn(self, conn: Connection) -> None:
        """Returns a connection to the pool, which replaces it if its version is outdated."""
        _given_back(conn)
        super().putconn(conn)

    def _sweep(self) -> None:
        if any(connection.outdated for connection in self._pool.copy()):
            self.drain()


class AsyncConnectionPool(psycopg_pool.AsyncConnectionPool[AsyncConnection]):
    """ConnectionPool for asyncio. With a name as secret, the constructor blocks for one fetch."""

    def __init__(self, conninfo: str = "", *, secret: Source, fields: tuple[str, str] = FIELDS, **options: Any) -> None:
        logins = Logins(secret, fields, "psycopg")
        logins.drain_with(self._sweep)
        super().__init__(conninfo, **_pool_options(options, AsyncConnection, logins))

    async def getconn(self, timeout: float | None = None) -> AsyncConnection:
        """ConnectionPool.getconn for asyncio, with the same timeout and the same errors."""
        connection = await super().getconn(timeout)
        connection._login.taken(label("psycopg"))
        return connection

    async def putconn(self, conn: AsyncConnection) -> None:
        """Returns a connection to the pool, which replaces it if its version is outdated."""
        _given_back(conn)
        await super().putconn(conn)

    async def _sweep(self) -> None:
        if any(connection.outdated for connection in self._pool):
            await self.drain()


def _with_login(kwargs: dict[str, Any], user: str, password: str) -> dict[str, Any]:
    return {**kwargs, "user": user, "password": password}


def _pool_options(options: dict[str, Any], connection_class: type, logins: Logins) -> dict[str, Any]:
    return {"connection_class": connection_class, **options, "kwargs": {**(options.get("kwargs") or {}), "secret": logins}}


def _given_back(connection: Connection | AsyncConnection) -> None:
    connection._end_if_closed()  # The pool drops a broken connection without calling close().
    if connection.outdated:
        # drain() alone is not enough. It compares the times at which logins completed, and misses a login in progress.
        connection._expire_at = 0

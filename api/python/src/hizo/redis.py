"""Pools of redis-py that follow a rotation: `redis.Redis.from_pool(hizo.redis.ConnectionPool(host=..., secret="ml/cache"))`.

redis-py's own StreamingCredentialProvider does not say when the last connection has changed over, so it is not used here.
"""

from __future__ import annotations

from typing import Any

import redis
import redis.asyncio

from ._logins import FIELDS, Login, Logins, Source, label

__all__ = ["AsyncConnectionPool", "ConnectionPool"]


class ConnectionPool(redis.ConnectionPool):
    """After a rotation, the pool closes idle connections at once, and the others on their return.

    Args:
        secret: A name such as "ml/cache", or a follower.
        fields: The names of the fields with the user and the password.
        options: Passed to redis.ConnectionPool. from_url takes the same arguments.

    Raises:
        hizo.Error: The secret cannot be fetched, or lacks one of the fields.
        ValueError: options has a credential provider or a client-side cache.
    """

    def __init__(self, *, secret: Source, fields: tuple[str, str] = FIELDS, **options: Any) -> None:
        logins = _logins(secret, fields, options)
        super().__init__(**options)
        self.connection_class = _following(self.connection_class, logins)
        logins.drain_with(self._sweep)

    def get_connection(self, *args: Any, **kwargs: Any) -> Any:
        """Takes a connection, and records the calling line for `hizo secret consumers`.

        A new connection logs in with the current version. If that is rejected and the cluster has
        another version, it retries once. Raises hizo.Error, and the errors of redis-py.
        """
        connection: Any = super().get_connection(*args, **kwargs)
        connection.hizo_login.taken(label("redis-py"))
        return connection

    def release(self, connection: Any) -> None:
        """Returns a connection to the pool, and disconnects it if its version is outdated."""
        if _outdated(connection):
            connection.disconnect()
        super().release(connection)

    def _sweep(self) -> None:
        with self._lock:
            idle: list[Any] = self._available_connections
            for connection in filter(_outdated, idle):
                connection.disconnect()


class AsyncConnectionPool(redis.asyncio.ConnectionPool):
    """ConnectionPool for redis.asyncio. With a name as secret, the constructor blocks for one fetch."""

    def __init__(self, *, secret: Source, fields: tuple[str, str] = FIELDS, **options: Any) -> None:
        logins = _logins(secret, fields, options)
        super().__init__(**options)
        self.connection_class = _following_async(self.connection_class, logins)
        logins.drain_with(self._sweep)

    async def get_connection(self, *args: Any, **kwargs: Any) -> Any:
        """ConnectionPool.get_connection for asyncio, with the same retry and the same errors."""
        caller = label("redis-py")  # After the await, frames can be missing from the stack.
        connection = await super().get_connection(*args, **kwargs)  # type: ignore[no-untyped-call]
        connection.hizo_login.taken(caller)
        return connection

    async def release(self, connection: Any) -> None:
        """Returns a connection to the pool, and disconnects it if its version is outdated."""
        try:
            if _outdated(connection):
                await connection.disconnect()
        finally:
            await super().release(connection)

    async def _sweep(self) -> None:
        while connection := next(filter(_outdated, self._available_connections), None):
            self._available_connections.remove(connection)  # so that no task takes it while it closes
            self._in_use_connections.add(connection)
            try:
                await connection.disconnect()
            finally:
                self._in_use_connections.discard(connection)
                self._available_connections.append(connection)


def _logins(secret: Source, fields: tuple[str, str], options: dict[str, Any]) -> Logins:
    for option in ("credential_provider", "cache", "cache_config"):
        if options.get(option) is not None:
            raise ValueError(f"a pool that follows a secret can't have the option {option}")
    return Logins(secret, fields, "redis-py", lambda error: isinstance(error, redis.AuthenticationError))


def _outdated(connection: Any) -> bool:
    login: Login | None = connection.hizo_login
    return login is not None and login.outdated


def _connect_method(base: type) -> str:
    """Returns the name of the method that every new login goes through. It depends on the version of redis-py."""
    return "connect_check_health" if hasattr(base, "connect_check_health") else "connect"


def _following(base: Any, logins: Logins) -> Any:
    """Returns a subclass of a connection class (TCP, TLS or Unix socket) that logs in through logins."""
    method = _connect_method(base)

    def connect(self: Any, *args: Any, **kwargs: Any) -> None:
        def attempt(user: str, password: str) -> None:
            self.username, self.password = user, password
            try:
                getattr(base, method)(self, *args, **kwargs)
            finally:
                self.password = None  # The connection object outlives a denial.

        if not self._sock:
            _, self.hizo_login = logins.connect(attempt)

    def disconnect(self: Any, *args: Any, **kwargs: Any) -> None:
        login = self.hizo_login
        try:
            base.disconnect(self, *args, **kwargs)
        finally:
            if login:
                login.end()

    return type(base.__name__, (base,), {method: connect, "disconnect": disconnect, "hizo_login": None})


def _following_async(base: Any, logins: Logins) -> Any:
    method = _connect_method(base)

    async def connect(self: Any, *args: Any, **kwargs: Any) -> None:
        async def attempt(user: str, password: str) -> None:
            self.username, self.password = user, password
            try:
                await getattr(base, method)(self, *args, **kwargs)
            finally:
                self.password = None  # The connection object outlives a denial.

        if not self.is_connected:
            _, self.hizo_login = await logins.connect_async(attempt)

    async def disconnect(self: Any, *args: Any, **kwargs: Any) -> None:
        login = self.hizo_login
        try:
            await base.disconnect(self, *args, **kwargs)
        finally:
            if login:
                login.end()

    return type(base.__name__, (base,), {method: connect, "disconnect": disconnect, "hizo_login": None})

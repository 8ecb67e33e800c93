"""Every pool behind one interface: take() a connection, ask the server who() it is, give_back() and close()."""

import asyncio
import inspect
import threading

import redis.asyncio
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

import hizo.psycopg
import hizo.redis
import hizo.sqlalchemy
from harness import PATIENCE
from servers import name_after_password, name_after_password_async

WHO = "SELECT session_user"


class Engine:
    server, library, driver = "postgres", "SQLAlchemy", "psycopg"
    create = staticmethod(sqlalchemy.create_engine)

    def open(self, url, secret):
        self.engine = hizo.sqlalchemy.follow(self.create(url.replace(":", f"+{self.driver}:", 1), pool_pre_ping=True), secret)

    def take(self):
        return self.engine.connect()

    def who(self, connection):
        return connection.scalar(sqlalchemy.text(WHO))

    def give_back(self, connection):
        return connection.close()

    def close(self):
        return self.engine.dispose()


class EngineOfPsycopg2(Engine):
    driver = "psycopg2"


class AsyncEngine(Engine):
    create = staticmethod(create_async_engine)

    async def take(self):
        return await self.engine.connect()


class AsyncEngineOfAsyncpg(AsyncEngine):
    driver = "asyncpg"


class Psycopg:
    server, library, create = "postgres", "psycopg", hizo.psycopg.ConnectionPool

    def open(self, url, secret):
        self.pool = self.create(url, secret=secret, min_size=0, max_size=3, kwargs={"autocommit": True}, open=False)
        return self.pool.open()

    def take(self):
        return self.pool.getconn(PATIENCE)

    def who(self, connection):
        return connection.execute(WHO).fetchone()[0]

    def give_back(self, connection):
        return self.pool.putconn(connection)

    def close(self):
        return self.pool.close()


class AsyncPsycopg(Psycopg):
    create = hizo.psycopg.AsyncConnectionPool

    async def take(self):
        return await self.pool.getconn(PATIENCE)

    async def who(self, connection):
        return (await (await connection.execute(WHO)).fetchone())[0]


class Redis:
    server, library, create = "redis", "redis-py", hizo.redis.ConnectionPool
    client, on_connect = redis.Redis, staticmethod(name_after_password)

    def open(self, url, secret):
        self.pool = self.create.from_url(url, secret=secret, redis_connect_func=self.on_connect, socket_timeout=PATIENCE)

    def take(self):
        return self.client(connection_pool=self.pool, single_connection_client=True)

    def who(self, connection):
        return connection.client_info()["name"]

    def give_back(self, connection):
        connection.close()

    def close(self):
        return self.pool.disconnect()


class AsyncRedis(Redis):
    create = hizo.redis.AsyncConnectionPool
    client, on_connect = redis.asyncio.Redis, staticmethod(name_after_password_async)

    async def take(self):
        return await super().take()

    async def who(self, connection):
        return (await connection.client_info())["name"]

    def give_back(self, connection):
        return connection.aclose()


ALL = [Engine, EngineOfPsycopg2, AsyncEngine, AsyncEngineOfAsyncpg, Psycopg, AsyncPsycopg, Redis, AsyncRedis]


class InLoop:
    """Calls the methods of a pool in an event loop, which also runs between the calls."""

    def __init__(self, pool):
        self._pool, self._loop = pool, asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def __getattr__(self, name):
        async def call(*args):
            result = getattr(self._pool, name)(*args)
            return await result if asyncio.iscoroutine(result) else result

        return lambda *args: asyncio.run_coroutine_threadsafe(call(*args), self._loop).result(PATIENCE)

    def close(self):
        self.__getattr__("close")()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def make(kind):
    return InLoop(kind()) if inspect.iscoroutinefunction(kind.take) else kind()

"""Each pool against its real server, while the cluster rotates the password there."""

import asyncio
import contextlib
import gc
import multiprocessing
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import asyncpg
import pools
import psycopg
import pytest
import sqlalchemy

import hizo.aio
import servers
from harness import PACKAGE, PATIENCE, unique, until

SPARE = "ml/spare"  # a secret without a rotation


def only(*kinds):
    return pytest.mark.parametrize("kind", kinds, indirect=True)


def in_short_runs(*kinds):
    return only(*(kind if kind in kinds else pytest.param(kind, marks=pytest.mark.heavy) for kind in pools.ALL))


@pytest.fixture(scope="module")
def accounts(cluster):
    with servers.Postgres(cluster) as postgres, servers.Redis(cluster) as redis:
        yield {"postgres": postgres.account(), "redis": redis.account()}


@pytest.fixture(scope="module")
def job(cluster, accounts):
    cluster.put(SPARE, username="nobody", password="none")
    return cluster.job(SPARE, *(account.secret for account in accounts.values()))


@pytest.fixture(scope="module")
def agent(job):
    with job.agent() as agent:
        yield agent


@pytest.fixture(params=pools.ALL)
def kind(request):
    return request.param


@pytest.fixture
def account(accounts, kind, agent, use):
    use(agent.env)
    accounts[kind.server].until_retired()
    return accounts[kind.server]


@pytest.fixture
def pool(kind, account):
    with contextlib.closing(pools.make(kind)) as pool:
        yield pool


@pytest.fixture
def wrong(cluster, account):
    """A follower whose password the server refuses."""
    cluster.put(SPARE, username="nobody", password="wrong")
    with hizo.follow(SPARE) as follower:
        until(lambda: follower.current()["password"].reveal() == "wrong")
        yield follower


def ask(pool):
    connection = pool.take()
    try:
        return pool.who(connection)
    finally:
        pool.give_back(connection)


def held_by(account):
    """The agent may name the process a second before the process names its connection. This waits for both."""

    def connection():
        return "".join(consumer.get("note", "") for consumer in account.consumers("--old")).partition("): ")[2]

    return until(connection, "a connection is named")


@pytest.mark.parametrize("way", ["agent", pytest.param("direct", marks=pytest.mark.heavy)])
def test_the_last_old_connection_ends_the_old_password(pool, account, job, use, way):
    if way == "direct":
        use(job.direct())
    server, login = account.server, account.login()
    old = server.identity(*login)
    pool.open(server.url, account.secret)
    idle, first, last = pool.take(), pool.take(), pool.take()
    pool.give_back(idle)
    until(lambda: server.sessions().count(old) == 3)

    account.rotate()
    until(lambda: server.sessions().count(old) == 2, "the idle connection is closed")
    assert ask(pool) == server.identity(*account.login()) != old
    pool.give_back(first)
    until(lambda: server.sessions().count(old) == 1, "the connection that was given back is closed")
    assert account.consumers("--old")
    assert server.accepts(*login)
    assert pool.who(last) == old

    pool.give_back(last)
    account.until_retired()
    assert old not in server.sessions()
    assert not server.accepts(*login)


@in_short_runs(pools.AsyncEngine)
def test_a_connection_that_does_not_drain_is_named(pool, account, kind, cluster):
    pool.open(account.server.url, account.secret)
    connection = pool.take()
    account.rotate()
    assert f"{kind.library} at pools.py:{kind.take.__code__.co_firstlineno + 1}" in held_by(account)
    assert re.search(rf"\b{os.getpid()}\b.*pools.py", cluster.hizo(f"secret consumers {account.secret}"))
    assert account.stage() == "promoted"
    pool.give_back(connection)
    account.until_retired()


@in_short_runs(pools.Psycopg)
def test_a_login_that_the_change_overtakes_drains_too(pool, account):
    follower = hizo.follow(account.secret)

    def overtaken(label):
        del follower.hold
        hold = follower.hold(label)
        account.rotate()
        until(lambda: hold.outdated)
        return hold

    old, follower.hold = account.server.identity(*account.login()), overtaken
    pool.open(account.server.url, follower)
    assert ask(pool) == old
    assert ask(pool) != old
    account.until_retired()


@in_short_runs(pools.Engine, pools.AsyncRedis)
def test_a_failed_login_fetches_again(pool, account, wrong, cluster, caplog):
    user, password = account.login()

    def corrected(refresh=wrong.refresh):
        cluster.put(SPARE, username=user, password=password)  # no earlier, or the follower would hear of it
        return refresh()

    pool.open(account.server.url, wrong)
    with mock.patch.object(wrong, "refresh", corrected):
        assert ask(pool) == account.server.identity(user, password)
    assert [record.name for record in caplog.records] == ["hizo"]
    assert password not in caplog.text


@pytest.mark.heavy
@only(pools.Engine, pools.AsyncEngineOfAsyncpg, pools.Redis, pools.AsyncRedis)  # The pool of psycopg goes on trying by itself.
def test_a_failed_login_fetches_only_once(pool, account, wrong, cluster):
    def wrong_again(refresh=wrong.refresh):
        cluster.put(SPARE, password=unique("wrong"))
        return refresh()

    pool.open(account.server.url, wrong)
    with (
        mock.patch.object(wrong, "refresh", side_effect=wrong_again) as refresh,
        pytest.raises(Exception, match=r"password authentication failed|invalid username-password"),
    ):
        pool.take()
    assert refresh.call_count == 1


@only(pools.Engine, pools.AsyncEngineOfAsyncpg, pools.Redis)
def test_a_server_that_is_down_causes_no_fetch(pool, account, caplog):
    pool.open(account.server.url.replace(str(account.server.port), "1"), account.secret)
    with pytest.raises(Exception, match=r"refused|Connect call failed"):
        pool.take()
    assert "fetching" not in caplog.text


@pytest.mark.heavy
def test_busy_threads_notice_nothing(pool, account):
    pool.open(account.server.url, account.secret)
    seen, end = set(), threading.Event()

    def work():
        while not end.wait(0.005):
            seen.add(ask(pool))

    with ThreadPoolExecutor() as threads:
        workers = [threads.submit(work) for _ in range(4)]
        try:
            for _ in range(3):
                account.rotate()
                account.until_retired()
        finally:
            end.set()
    assert [worker.exception() for worker in workers] == [None] * 4
    assert len(seen) > 1


@pytest.mark.filterwarnings("ignore:.*use of fork")
@only(pools.Engine, pools.Redis)
def test_a_forked_child_leaves_the_connections_of_its_parent_alone(pool, account):
    pool.open(account.server.url, account.secret)
    old, context = ask(pool), multiprocessing.get_context("fork")
    taken = context.Event()

    def child():
        assert taken.wait(PATIENCE)
        assert ask(pool) == old
        account.rotate()
        until(lambda: ask(pool) != old)
        pool.close()

    process = context.Process(target=child)
    process.start()
    connection = pool.take()  # In the child's copy of the pool, it is idle.
    taken.set()
    process.join(PATIENCE)
    assert process.exitcode == 0
    assert pool.who(connection) == old
    pool.give_back(connection)
    account.until_retired()


@only(pools.Engine)
def test_a_detached_connection_holds_until_it_is_closed(pool, account):
    pool.open(account.server.url, account.secret)
    connection = pool.take()
    connection.detach()
    account.rotate()
    until(lambda: ask(pool) != pool.who(connection))
    assert account.consumers("--old")
    connection.close()
    account.until_retired()


@only(pools.Psycopg)
def test_connections_without_a_pool(account):
    async def held_until_closed():
        async with await hizo.psycopg.AsyncConnection.connect(account.server.url, secret=account.secret) as connection:
            assert not connection.outdated
            account.rotate()
            until(lambda: connection.outdated)
            assert account.consumers("--old")
            await connection.execute("SELECT 1")
        account.until_retired()

    asyncio.run(held_until_closed())
    with hizo.psycopg.connect(account.server.url, secret=account.secret) as connection:
        gc.collect()
        account.rotate()
        until(lambda: connection.outdated)
        assert account.consumers("--old")
        with pytest.raises(psycopg.OperationalError):
            connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    account.until_retired()  # A broken connection holds nothing.


@only(pools.Psycopg)
def test_a_client_that_takes_a_callable(account):
    async def who(user, password):
        connection = await asyncpg.connect(account.server.url, user=user, password=password)
        try:
            return await connection.fetchval(pools.WHO)
        finally:
            await connection.close()

    async def main():
        passwords = hizo.follow(f"{account.secret}#password"), await hizo.aio.follow(f"{account.secret}#password")
        account.rotate()
        account.until_retired()
        user = account.field("username")
        assert [await who(user, password) for password in passwords] == [user, user]

    asyncio.run(main())


@only(pools.Engine)
def test_mistakes_are_rejected_at_once(account, pool):
    pool.open(account.server.url, account.secret)
    with pytest.raises(ValueError, match="already"):
        hizo.sqlalchemy.follow(pool.engine, account.secret)
    with pytest.raises(ValueError, match="StaticPool"):
        hizo.sqlalchemy.follow(sqlalchemy.create_engine(pool.engine.url, poolclass=sqlalchemy.StaticPool), account.secret)
    with pytest.raises(hizo.MissingField, match="login"):
        hizo.psycopg.ConnectionPool(secret=account.secret, fields=("login", "password"))
    with pytest.raises(ValueError, match="credential_provider"):
        hizo.redis.ConnectionPool(secret=account.secret, credential_provider=object())


def test_the_examples_of_the_page(accounts, agent, use, capsys):
    use(agent.env)
    page = (PACKAGE.parents[1] / "docs/guides/python.md").read_text()
    for name, account in {"db": accounts["postgres"], "cache": accounts["redis"]}.items():
        page = page.replace(f"{name}.internal", f"{servers.HOST}:{account.server.port}").replace(f"ml/{name}", account.secret)
    names = {}
    for example in re.findall(r"```python\n([^`]*print[^`]*)```", page):
        exec(example, names)
    names["engine"].dispose()
    assert capsys.readouterr().out == "1\n(1,)\nTrue\n"

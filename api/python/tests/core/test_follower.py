"""What the cluster learns about a process that follows a secret."""

import asyncio
import multiprocessing
import pickle
import signal
import sys
import threading

import pytest

import hizo
import hizo.aio
from harness import PATIENCE, run, until
from hizo.testing import Fake


def uses(cluster, secret):
    return [(consumer["version"], consumer["note"]) for consumer in cluster.json(f"secret consumers {secret}")["consumers"]]


def until_named(cluster, secret, label):
    """Waits until a consumer of version 1 has this label at the end of its note."""
    until(lambda: any(version == 1 and note.endswith(label) for version, note in uses(cluster, secret)), label)


def test_the_last_hold_acknowledges(cluster, secret, transport):
    password = hizo.follow(f"{secret}#password")
    first, last = password.hold("first"), hizo.follow(secret).hold("last")
    cluster.put(secret, password="two")
    until(lambda: password() == "two")
    assert (last.outdated, last.fields["password"].reveal(), password.hold().version) == (True, "one", 2)
    first.release()
    first.release()
    until_named(cluster, secret, "last")
    last.release()
    until(lambda: uses(cluster, secret) == [(2, "")])

    cluster.put(secret, password="three")
    assert password.refresh().version == 3
    password.close()
    del last
    until(lambda: not any(thread.name.endswith(f" {secret}") for thread in threading.enumerate()), "the threads end")
    assert transport == "agent" or uses(cluster, secret) == []


def test_holds_outlast_the_agent(cluster, secret, agent):
    password = hizo.follow(f"{secret}#password")
    with password.hold("export"):
        agent.stop(signal.SIGKILL)
        cluster.put(secret, password="two")
        assert password() == "one"
        agent.start()
        until(lambda: password() == "two")
        until_named(cluster, secret, "export")
    until(lambda: (2, "") in uses(cluster, secret))


@pytest.mark.filterwarnings("ignore:.*multi-threaded")
def test_a_child_has_its_own_holds_and_connections(cluster, secret, transport):
    password = hizo.follow(f"{secret}#password")
    held = password.hold("parent")
    fork = multiprocessing.get_context("fork")
    started, done = fork.Event(), fork.Event()

    def work():
        own = password.hold("child")
        started.set()
        assert {hizo.get(f"{secret}#username").reveal() for _ in range(10)} == {"app"}
        until(lambda: own.outdated)
        assert done.wait(PATIENCE)

    child = fork.Process(target=work, daemon=True)
    child.start()
    assert started.wait(PATIENCE)
    assert {hizo.get(f"{secret}#password").reveal() for _ in range(10)} == {"one"}
    held.release()
    cluster.put(secret, password="two")
    until_named(cluster, secret, "child")
    assert "parent" not in str(uses(cluster, secret))
    done.set()
    child.join(PATIENCE)
    assert child.exitcode == 0
    until(lambda: uses(cluster, secret) == [(2, "")])


def test_a_pickle_has_the_settings_and_no_value(cluster, secret, agent, use):
    cluster.put(secret, password="hunter2")
    use({})
    with hizo.Client(agent=agent.socket) as client:
        pickled = pickle.dumps(client.follow(f"{secret}#password"))
    assert b"hunter2" not in pickled
    with pickle.loads(pickled) as password:
        assert password() == "hunter2"


def test_an_exit_handler_still_gets_the_value(cluster, secret, transport):
    program = f"import atexit, hizo; atexit.register(lambda: print(password())); password = hizo.follow('{secret}#password')"
    assert run(sys.executable, "-c", program).strip() == "one"
    assert transport == "agent" or uses(cluster, secret) == []


@pytest.mark.filterwarnings("ignore:.*multi-threaded")
def test_a_thread_follows_after_its_workers_function_has_returned(cluster, secret, agent):
    fork = multiprocessing.get_context("fork")
    returned, followed = fork.Event(), fork.Event()

    def serve(password):
        threading.main_thread().join()
        returned.set()
        until(lambda: password() == "two")
        followed.set()

    child = fork.Process(target=lambda: threading.Thread(target=serve, args=[hizo.follow(f"{secret}#password")]).start())
    child.start()
    assert returned.wait(PATIENCE)
    cluster.put(secret, password="two")
    child.join(PATIENCE)
    assert followed.is_set()


@pytest.mark.parametrize("failure", [ValueError, SystemExit])
def test_a_failing_callback_keeps_the_old_version(caplog, failure):
    repaired = threading.Event()

    def reload(fields):
        if not repaired.is_set():
            raise failure(fields["password"].reveal())

    with Fake({"ml/db": {"password": "one"}}) as fake:
        cancel = hizo.follow("ml/db").on_change(reload)
        fake.put("ml/db", {"password": "hunter2"})
        assert fake.in_use("ml/db") == 1
        repaired.set()
        until(lambda: fake.in_use("ml/db") == 2)
        cancel()
        del cancel
        assert fake.in_use("ml/db") is None
    assert "reload has failed" in caplog.text
    assert "hunter2" not in caplog.text


def test_a_hold_outlasts_its_follower_until_it_is_garbage():
    with Fake({"ml/db": {"password": "one"}}) as fake:
        with hizo.follow("ml/db") as db:
            held = db.hold()
        fake.put("ml/db", {"password": "two"})
        assert fake.in_use("ml/db") == 1
        del held
        until(lambda: fake.in_use("ml/db") is None)
        with pytest.raises(hizo.Invalid, match="closed"):
            db.current()


def test_async_for_acknowledges_after_its_body():
    async def follow():
        async with await hizo.aio.follow("ml/db#password") as password:
            seen = []
            async for fields in password:
                seen.append((fields.version, await password(), fake.in_use("ml/db")))
                if len(seen) == 3:
                    return seen
                asyncio.get_running_loop().call_soon(fake.put, "ml/db", {"password": str(fields.version + 1)})

    with Fake({"ml/db": {"password": "1"}}) as fake:
        assert asyncio.run(asyncio.wait_for(follow(), PATIENCE)) == [(1, "1", 1), (2, "2", 1), (3, "3", 2)]


@pytest.mark.parametrize("ending", [hizo.Denied, StopAsyncIteration])
def test_async_for_ends_at_a_rejection_and_at_close(ending):
    async def follow():
        db = await hizo.aio.follow("ml/db")
        await anext(versions := aiter(db))
        asyncio.get_running_loop().call_soon((lambda: fake.deny("ml/db")) if ending is hizo.Denied else db.close)
        with pytest.raises(ending):
            await anext(versions)

    with Fake({"ml/db": {"password": "one"}}) as fake:
        asyncio.run(asyncio.wait_for(follow(), PATIENCE))


def test_the_fake_rejects():
    with Fake({"ml/db": {"password": "one"}}, {"PW": "ml/db#password"}) as fake:
        db = hizo.follow("ml/db")
        assert (hizo.available(), hizo.variables()["PW"].reveal()) == ({"ml/db": 1}, "one")
        with pytest.raises(hizo.NotFound):
            hizo.follow("ml/db#other")
        fake.deny("ml/db")
        assert hizo.available() == {}
        with pytest.raises(hizo.Denied):
            db.hold()
    assert hizo.default_client() is not fake.client

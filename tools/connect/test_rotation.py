"""A password is rotated every second under 50 connecting clients, and the leader is killed in the middle."""

import collections
import random
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import psycopg
import pytest

from fixtures import HOST, Run, pipeline, user_at
from harness import until
from search import holds
from wire import Listener, relay

CLIENTS = 50


def client(url, pause, ended):
    """Connects again and again, without retries. Returns the role or the error of each connection."""
    results = []
    while not ended.wait(random.uniform(0, 2 * pause)):
        try:
            with psycopg.connect(url, autocommit=True) as database:
                results += database.execute("SELECT current_user").fetchone()
        except psycopg.Error as error:
            results.append(str(error))
    return results


def rotate(cluster, secret, count):
    """Starts a rotation each second, or when the one before has ended. Returns the seconds that each took."""
    took, began = [], time.monotonic()
    for number in range(count):
        start = time.monotonic()
        if number == count // 2:
            cluster.hizo(f"rotation run {secret}")
            cluster.kill_leader()
            until(lambda: cluster.json(f"rotation status {secret}")["stage"] == "idle")
        else:
            cluster.hizo(f"rotation run {secret} --finished")
        took.append(time.monotonic() - start)
        time.sleep(max(0, began + number + 1 - time.monotonic()))
    return took


def rotated_account(cluster, postgres, roles):
    (admin, _), (first, password), (second, _) = postgres.account("SUPERUSER"), postgres.account(), postgres.account()
    mode = {"roles": f"{first},{second}", "disconnect": "yes"} if roles == "two" else {"mode": "single"}
    secret, target = f"ml/{first}", postgres.options(admin=f"ml/{admin}", **mode)
    cluster.hizo(f"rotation set {secret} --every 720h --grace 0s --wait-for-consumers --target postgresql {target}")
    return secret, first, second, password


def test_an_open_session_keeps_the_old_password(cluster, postgres):
    secret, first, second, password = rotated_account(cluster, postgres, "two")
    with Run(pipeline(cluster, URL=postgres.upstream(first))) as job:
        with psycopg.connect(job["URL"]) as old:
            cluster.hizo(f"rotation run {secret} --wait")
            until(lambda: user_at(job["URL"]) == second)
            assert user_at(postgres.url(first, password)) == first
            assert cluster.json(f"rotation status {secret}")["stage"] == "promoted"
            assert [each["version"] for each in cluster.json(f"secret consumers {secret}")["consumers"]] == [1]
            assert old.execute("SELECT current_user").fetchone() == (first,)
        until(lambda: cluster.json(f"rotation status {secret}")["stage"] == "idle")


@pytest.mark.parametrize("roles", ["two", "one"])
def test_no_connection_fails(cluster, postgres, request, capsys, roles):
    count, pause = request.config.option.rotations, request.config.option.pause
    secret, first, second, password = rotated_account(cluster, postgres, roles)
    request.addfinalizer(cluster.revive)

    ended, streams = threading.Event(), []
    with (
        Run(pipeline(cluster, URL=postgres.upstream(first))) as job,
        Listener(relay((HOST, port := urlsplit(job["URL"]).port), streams)) as tap,
        ThreadPoolExecutor(CLIENTS) as threads,
    ):
        began, url = time.monotonic(), job["URL"].replace(f":{port}/", f":{tap.address[1]}/")
        clients = [threads.submit(client, url, pause, ended) for _ in range(CLIENTS)]
        try:
            took = rotate(cluster, secret, count)
        finally:
            ended.set()
        seconds = time.monotonic() - began
        results = collections.Counter(result for each in clients for result in each.result())
        assert set(results) == ({first, second} if roles == "two" else {first}), f"{results}\n{job.err.read_text()}"
        assert all(each.result() for each in clients)
        assert len(cluster.json(f"secret consumers {secret}")["consumers"]) == 1
        streams.append(job.err.read_bytes())

    # The broker's second try hides a refused login from the clients. Only a single role may need it.
    lines = postgres.log.read_text().splitlines()
    refused = [line for line in lines if line.startswith((f"train:{first}:", f"train:{second}:")) and "FATAL" in line]
    assert roles == "one" or not refused
    newest = cluster.hizo(f"secret get {secret} --version {count + 1} --field password")
    assert not holds(b"".join(streams), password, newest)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(postgres.url(first, password))
    with capsys.disabled():
        print(
            f"\nroles: {roles}; {count} rotations in {seconds:.1f} s; {results.total()} connections, {len(refused)} second tries"
        )
        print(f"a rotation took {statistics.median(took):.2f} s at the median, and {took[count // 2]:.2f} s with the kill")

"""The job of the proof: trains a classifier until its standard input ends. It repeats no query, so any error ends it.

As with PyTorch's DataLoader, each epoch forks workers that inherit the engine and the Redis client. The main process writes
checkpoints through a pool of psycopg. A step waits, as if for a GPU, with its connection in hand. So a rotation always meets
connections that are in use. Each step prints a line: the library, and the login as the server knows it.
"""

import multiprocessing
import os
import select
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import redis
import sqlalchemy

import hizo.psycopg
import hizo.redis
import hizo.sqlalchemy
from harness import PATIENCE
from servers import name_after_password

STEP = 1.5  # seconds
WORKERS, BATCHES = 3, 15

postgres_url, postgres_secret, redis_url, redis_secret = sys.argv[1:]
engine = hizo.sqlalchemy.follow(sqlalchemy.create_engine(postgres_url.replace(":", "+psycopg:", 1)), postgres_secret)
cache = redis.Redis.from_pool(
    hizo.redis.ConnectionPool.from_url(
        redis_url, secret=redis_secret, redis_connect_func=name_after_password, socket_timeout=PATIENCE
    )
)


def report(library, identity):
    os.write(1, f"{library} {identity}\n".encode())


def load(batch):
    with engine.begin() as database, cache.client() as counters:
        query = sqlalchemy.text("SELECT features, class FROM iris WHERE id % :batches = :batch")
        rows = [tuple(row) for row in database.execute(query, {"batches": BATCHES, "batch": batch})]
        time.sleep(STEP * (0.6 + 0.4 * (batch % WORKERS)))
        counters.incrby("rows", len(rows))
        report("SQLAlchemy", database.scalar(sqlalchemy.text("SELECT session_user")))
        report("redis-py", counters.client_info()["name"])
    return rows


def learn(weights, rows):
    """One step of a perceptron with a row of weights for each class."""
    for features, wanted in rows:
        guess = max(range(3), key=lambda c: sum(w * x for w, x in zip(weights[c], features, strict=True)))
        for i, x in enumerate(features):
            weights[wanted][i] += x
            weights[guess][i] -= x


def train(checkpoints):
    weights = [[0.0] * 4 for _ in range(3)]
    while True:
        # These two connections then lie idle for the whole epoch, and the workers inherit them.
        with engine.connect() as database:
            database.execute(sqlalchemy.text("SELECT count(*) FROM iris"))
        cache.incr("epochs")
        with ProcessPoolExecutor(WORKERS, multiprocessing.get_context("fork")) as workers:
            for rows in workers.map(load, range(BATCHES)):
                with checkpoints.connection() as database:
                    learn(weights, rows)
                    database.execute("INSERT INTO checkpoints VALUES (%s)", [weights])
                    time.sleep(STEP / WORKERS)
                    report("psycopg", database.execute("SELECT session_user").fetchone()[0])
                if select.select([sys.stdin], [], [], 0)[0]:
                    workers.shutdown(cancel_futures=True)
                    return


with hizo.psycopg.ConnectionPool(postgres_url, secret=postgres_secret, min_size=2, timeout=PATIENCE) as pool:
    pool.wait(PATIENCE)
    train(pool)

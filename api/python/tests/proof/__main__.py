"""Rotates the passwords of a running training job every 20 seconds, and kills the leader in the middle of rotations.

Fails if a query or a login of the job fails, or if a password is in use after its retirement. The servers are the witnesses.
No check depends on the speed of the machine: a slow one runs the same rotations and takes longer.
"""

import argparse
import collections
import contextlib
import csv
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import PACKAGE, PATIENCE, Cluster, Process
from servers import Postgres, Redis

FIRST, INTERVAL = 3, 20  # seconds


class Proof:
    def __init__(self, stack):
        self.cluster = stack.enter_context(Cluster())
        self.postgres, self.redis = stack.enter_context(Postgres(self.cluster)), stack.enter_context(Redis(self.cluster))
        self.accounts = self.database, self.cache = self.postgres.account(), self.redis.account()
        self.logins = {account: account.login() for account in self.accounts}
        self.load_data()
        agent = self.cluster.job(self.database.secret, self.cache.secret).agent()
        argv = Path(__file__).with_name("train.py"), self.postgres.url, self.database.secret, self.redis.url, self.cache.secret
        self.job = stack.enter_context(Process(sys.executable, *argv, env=agent.env, stdin=subprocess.PIPE))
        self.ended = threading.Event()
        self.watcher = stack.enter_context(ThreadPoolExecutor()).submit(self.watch_redis)
        stack.callback(self.ended.set)
        self.until_job_uses_current_logins()

    def load_data(self):
        _header, *rows = csv.reader((PACKAGE.parents[1] / "deploy/demo/data/iris.csv").read_text().splitlines())
        with self.postgres.superuser("train") as database:
            database.execute("CREATE TABLE iris (id serial, features float8[], class int)")
            database.execute("CREATE TABLE checkpoints (weights float8[]); GRANT ALL ON iris, checkpoints TO PUBLIC")
            values = [([float(x) for x in row[:4]], int(row[4])) for row in rows]
            database.cursor().executemany("INSERT INTO iris (features, class) VALUES (%s, %s)", values)

    def watch_redis(self):
        """Redis leaves connections open when their password is retired, so this looks for them all the time."""
        known = set()
        while not self.ended.wait(0.1):
            valid = set(self.redis.admin.acl_getuser(self.cache.name)["passwords"])
            known |= valid
            assert (known - valid).isdisjoint(self.redis.sessions()), "Redis has a connection with a retired password"

    def check(self):
        if self.watcher.done():
            self.watcher.result()
        assert not self.postgres.complaints(), f"PostgreSQL has logged: {self.postgres.complaints()}"
        # A failed login is a warning, also if the second try succeeds.
        errors = self.job.err.read_text()
        assert not errors and not self.job.process.poll(), f"the job has failed:\n{errors}"

    def until(self, what, condition):
        end = time.monotonic() + PATIENCE
        while not condition():
            self.check()
            assert time.monotonic() < end, f"waited in vain until {what}:\n{self.cluster.hizo('secret consumers')}"
            time.sleep(1)

    def steps(self):
        return self.job.out.read_text().splitlines()

    def until_job_uses_current_logins(self):
        role, password = (account.server.identity(*self.logins[account]) for account in self.accounts)
        wanted, earlier = {f"SQLAlchemy {role}", f"psycopg {role}", f"redis-py {password}"}, len(self.steps())
        self.until("each library uses the current login", lambda: wanted <= set(self.steps()[earlier:]))

    def rotations_are_idle(self):
        return [rotation["stage"] for rotation in self.cluster.json("rotation list")["rotations"]] == ["idle", "idle"]

    def rotate(self, kill):
        """Returns the seconds until both old passwords were retired."""
        began = time.monotonic()
        for account in self.accounts:
            account.rotate()
        if kill:
            self.cluster.kill_leader()
        self.until("the old passwords are retired", self.rotations_are_idle)
        took = time.monotonic() - began
        assert len({use["id"] for use in self.cluster.json("secret consumers")["consumers"]}) == 1, "the job is not one consumer"
        for account in self.accounts:
            assert not account.server.accepts(*self.logins[account]), f"the old password of {account.secret} still logs in"
            self.logins[account] = account.login()
        self.until_job_uses_current_logins()
        self.cluster.revive()
        return took

    def run(self, seconds, kills):
        times = range(FIRST, seconds, INTERVAL)
        deadly = {times[len(times) * (i + 1) // (kills + 1)] for i in range(kills)}
        assert len(deadly) == kills, "more kills than rotations"
        began = time.monotonic()
        for due in times:
            self.until("the next rotation", lambda due=due: time.monotonic() >= began + due)
            start, took = time.monotonic() - began, self.rotate(due in deadly)
            killed = ", leader killed" if due in deadly else ""
            print(f"{start:4.0f} s: PostgreSQL and Redis rotated{killed}; old passwords retired after {took:.1f} s", flush=True)
        self.until("the end", lambda: time.monotonic() >= began + seconds)
        self.job.process.stdin.close()
        self.job.process.wait(PATIENCE)
        self.check()
        steps = collections.Counter(step.split()[0] for step in self.steps())
        print(f"{time.monotonic() - began:4.0f} s: steps with " + ", ".join(f"{name}: {n}" for name, n in steps.items()))
        print("No query and no login failed. No password was in use after its retirement.")


parser = argparse.ArgumentParser(prog="proof", description=__doc__)
parser.add_argument("--seconds", type=int, default=60)
parser.add_argument("--kills", type=int, default=1)
signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers are stopped then, too.
arguments = parser.parse_args()
with contextlib.ExitStack() as stack:
    Proof(stack).run(arguments.seconds, arguments.kills)

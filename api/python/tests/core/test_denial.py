"""A denial ends the use of a value, and an outage does not."""

import gc
import itertools
import re
import weakref

import pytest

import hizo
from harness import PACKAGE, PATIENCE, until
from hizo import _direct, _tracker
from hizo._errors import from_reason, is_denial
from hizo._logins import FIELDS, Logins
from hizo.testing import Fake


def test_every_reason_is_classified_as_in_go():
    api = PACKAGE.parent
    reasons = re.findall(
        r'\s(Reason\w+) += "(\w+)"', (api / "hizov1/meta.go").read_text() + (api / "client/error.go").read_text()
    )
    outages = re.findall(r"Reason\w+", re.search(r"func IsOutage.*?\n}", (api / "client/denial.go").read_text(), re.DOTALL)[0])
    assert len(reasons) > len(outages) > 0
    for constant, reason in reasons:
        assert is_denial(from_reason(reason, "")) == (constant not in outages), reason


FORBID = 'forbid (principal == Hizo::Workload::"{job}", action == Hizo::Action::"inject", resource);'
WATCH = 'permit (principal == Hizo::Workload::"{job}", action == Hizo::Action::"watch", resource);'
REVOCATIONS = {  # with the command that restores access, if the login survives
    "grant": ("pipeline env unset {job} 'hizo://{secret}#*'", "pipeline env set {job} 'hizo://{secret}#*'"),
    "field": ("pipeline env unset {job} 'hizo://{secret}#*'", "pipeline env set {job} 'hizo://{secret}#*'"),
    "identity": ("pipeline disallow {job} workload/{job}", "pipeline allow {job} workload/{job}"),
    "policy": ("policy put {policy} -", "policy delete {policy} --yes"),
    "deleted": ("secret delete {secret}", "secret undelete {secret} --version 1"),
    "destroyed": ("secret destroy {secret} --version 1 --yes", ""),
    "pipeline": ("pipeline delete {job} --yes", ""),
    "token": ("auth token revoke workload/{job}", ""),
    "disabled": ("workload disable {job}", ""),
}


@pytest.mark.parametrize("revocation", REVOCATIONS)
def test_a_denial_drops_the_value_until_the_next_grant(cluster, secret, job, transport, revocation):
    names = {"job": job.name, "secret": secret, "policy": job.name.replace("/", "-")}
    revoke, restore = (command.format(**names) for command in REVOCATIONS[revocation])
    if revocation == "field":
        cluster.hizo(f"pipeline env set {job.pipeline} 'LOGIN=hizo://{secret}#username'")
    password = hizo.follow(f"{secret}#password")

    def served():
        try:
            return password() == "one"
        except (hizo.Denied, hizo.NotFound):
            return False

    def freed():
        gc.collect()
        return fields() is None

    fields = weakref.ref(password.current())
    cluster.hizo(revoke, (FORBID + WATCH).format(job=job.name))
    until(lambda: not served(), "the denial")
    until(freed)
    if restore:
        cluster.hizo(restore)
        until(served)


@pytest.mark.usefixtures("long_attempts")
def test_an_agent_that_is_denied_at_startup_tells_the_followers(cluster, secret, job, use, monkeypatch):
    monkeypatch.setattr(_tracker, "pauses", lambda longest: itertools.chain([0], itertools.repeat(10 * PATIENCE)))
    agent = job.agent(variables={"PASSWORD": f"hizo://{secret}#password"})  # without variables, it would keep running
    use(agent.env)
    with hizo.Client(timeout=0.01) as client:
        password = client.follow(f"{secret}#password")

        def denied():
            try:
                return password() != "one"
            except hizo.Denied:
                return True

        agent.stop()
        cluster.hizo(f"workload disable {job.name}")
        agent.start()
        assert agent.process.process.wait(PATIENCE) != 0
        until(denied)


def test_heartbeats_detect_changes_of_access_that_cause_no_event(cluster, secret, job, use, monkeypatch):
    """A watch is silent when the time window of a policy closes or opens."""
    monkeypatch.setattr(_tracker, "_HEARTBEAT", 0.1)
    monkeypatch.setattr(_direct._Consumer, "changes", lambda _: (version for version in ()))
    use(job.direct())
    policy, password = job.name.replace("/", "-"), hizo.follow(f"{secret}#password")

    def served():
        try:
            return password() == "one"
        except hizo.Denied:
            return False

    cluster.hizo(f"policy put {policy} -", FORBID.format(job=job.name))
    until(lambda: not served(), "the denial")
    cluster.hizo(f"policy delete {policy} --yes")
    until(served)


@pytest.mark.parametrize("reason", ["OVERLOADED", "RATE_LIMITED", "BEHIND", "DISK_FULL"])
def test_a_follower_polls_while_watches_are_rejected(reason):
    class Subscription:
        def start(self):
            return hizo.Fields("ml/db", 1, {})

        def changes(self):
            raise from_reason(reason, "no watch")

        def fetch(self, fresh):
            tracker.stop(exiting=True)
            raise from_reason("DESTROYED", "the version is destroyed")

        def close(self):
            pass

    tracker = _tracker.Tracker("ml/db", subscription := Subscription())
    tracker.attach(subscription, [])
    tracker.start()
    until(lambda: tracker.outdated(1), "the denial")
    with pytest.raises(hizo.NotFound):
        tracker.current()


def test_a_denial_drains_pools_and_calls_no_callback():
    class Pool:
        def sweep(self):
            if login.outdated:
                login.end()

    with Fake({"ml/db": {"username": "app", "password": "one"}}) as fake:
        pool, logins, seen = Pool(), Logins("ml/db", FIELDS, "test"), []
        hizo.follow("ml/db").on_change(seen.append)
        logins.drain_with(pool.sweep)
        _, login = logins.connect(lambda *_: None)
        fake.deny("ml/db")
        until(lambda: login._owner is None, "the connection is closed")
        assert seen == []
        assert not login._hold.fields, "a closed connection that stays in its pool keeps a copy"

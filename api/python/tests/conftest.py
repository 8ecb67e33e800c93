"""All tests of a run share one cluster. Each test has its own secret, workload and agent."""

import os

import pytest

import hizo
from harness import PACKAGE, PATIENCE, SETTINGS, Cluster, unique


@pytest.fixture(scope="session", autouse=True)
def _environment():
    """Keeps tests away from the developer's own cluster, and lets child processes import the package."""
    with pytest.MonkeyPatch.context() as patch:
        for name in SETTINGS:
            patch.delenv(name, raising=False)
        patch.setenv("PYTHONPATH", os.pathsep.join([str(PACKAGE / "src"), str(PACKAGE / "tests")]))
        yield


@pytest.fixture(scope="session")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def secret(cluster):
    name = unique("ml/db")
    cluster.put(name, username="app", password="one")
    return name


@pytest.fixture
def job(cluster, secret):
    return cluster.job(secret)


@pytest.fixture
def long_attempts(monkeypatch):
    """A short timeout then limits only the retries, and not an attempt that a busy machine delays."""
    monkeypatch.setattr("hizo._http._SHORTEST_ATTEMPT", PATIENCE)
    monkeypatch.setattr("hizo._cluster._CONNECT_TIMEOUT", PATIENCE)


@pytest.fixture
def use():
    """use(env) gives these settings to the default client and to child processes. The environment is restored after the test."""
    before = dict(os.environ)

    def use(env):
        for name in SETTINGS:
            os.environ.pop(name, None)
        os.environ.update(env)
        hizo.configure()

    yield use
    os.environ.clear()
    use(before)


@pytest.fixture
def agent(job, use):
    with job.agent() as agent:
        use(agent.env)
        yield agent
        use({})


@pytest.fixture(params=["agent", "direct"])
def transport(request, job, use):
    """Runs a test once through an agent and once directly."""
    if request.param == "agent":
        request.getfixturevalue("agent")
    else:
        use(job.direct())
    return request.param

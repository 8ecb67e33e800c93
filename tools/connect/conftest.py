"""All tests share a cluster, a PostgreSQL server and an API. Most also share a broker."""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from fixtures import HOST, Certificate, Postgres, Run, pipeline
from harness import BIN, Cluster
from search import holds
from wire import API, Listener, relay


def pytest_addoption(parser):
    parser.addoption("--rotations", type=int, default=4, help="rotations in each case of test_rotation.py")
    parser.addoption("--pause", type=float, default=1, help="mean seconds between two connections of one of its clients")


@pytest.fixture(scope="session")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session")
def ca(cluster):
    return Certificate(cluster.dir)


@pytest.fixture(scope="session")
def postgres(cluster, ca):
    with Postgres(cluster, ca, "--max_connections=200") as postgres:
        yield postgres


@pytest.fixture(scope="session")
def api(cluster, ca):
    with API(cluster, ca, Certificate(cluster.dir, ca)) as api:
        yield api


@pytest.fixture(scope="session")
def broker(cluster, postgres, api):
    role, password = postgres.account()
    database = postgres.upstream(role)
    models = api.upstream("/v1", "POST /chat/completions, * /open/**", pass_prefix="sk-")
    git = api.upstream("/git", "GET /**, POST /**", auth="basic", user="git")
    variables = {"DATABASE_URL": database, "DB_PORT": f"{database}#port", "DB_PASS": f"{database}#pass", "GIT_URL": git}
    variables["DB_SOCKET_URL"] = f"{database}#socket_url"
    with Run(pipeline(cluster, OPENAI_BASE_URL=models, OPENAI_API_KEY=f"{models}#pass", **variables)) as run:
        run.role, run.database, run.canaries = role, database, (password, api.key)
        yield run


@pytest.fixture
def job(broker):
    """The job's variables, with a recording relay before each port. The test fails if a canary has come through."""
    streams, variables = [], {"OPENAI_API_KEY": broker["OPENAI_API_KEY"]}
    with contextlib.ExitStack() as stack:
        for name in "DATABASE_URL", "OPENAI_BASE_URL", "GIT_URL":
            port = urlsplit(broker[name]).port
            tap = stack.enter_context(Listener(relay((HOST, port), streams)))
            variables[name] = broker[name].replace(f":{port}", f":{tap.address[1]}")
        yield variables
    assert any(streams), "the test has not used the relays"
    for data in *streams, broker.out.read_bytes(), broker.err.read_bytes():
        assert not holds(data, *broker.canaries)


@pytest.fixture
def public(cluster):
    """A folder in which all users may write, with hizo and the cluster's CA."""
    if os.getuid() != 0:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("only root can start processes of other users")
    with tempfile.TemporaryDirectory(prefix="hizo-") as name:
        Path(name).chmod(0o1777)
        Path(shutil.copy(BIN / "hizo", name)).chmod(0o755)
        Path(shutil.copy(cluster.admin_env["HIZO_CACERT"], f"{name}/ca.pem")).chmod(0o644)
        yield Path(name)

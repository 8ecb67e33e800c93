"""Lookups through Airflow's own search, with an old value waiting in the next backend. test_pages.py runs a DAG."""

import asyncio
import json
import os
import shlex
import sys
import traceback

import pytest

import hizo
from harness import run, until

pytestmark = pytest.mark.heavy
PREFIX = "ml/airflow"  # the same in all tests, because Airflow keeps its backend


@pytest.fixture
def job(cluster):
    secrets = {
        "connections/db": {"conn_type": "postgres", "port": "5432", "username": "a", "password": "p@/:#1", "extra": '{"k": "v"}'},
        "variables/key": {"value": "one"},
        "config/signing": {"value": "signs"},
    }
    for path, fields in secrets.items():
        cluster.hizo(f"secret put {PREFIX}/{path} --replace " + shlex.join(map("=".join, fields.items())))
    return cluster.job(*(f"{PREFIX}/{path}" for path in secrets))


@pytest.fixture
def sdk(agent, monkeypatch, tmp_path):
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path))
    monkeypatch.setenv("AIRFLOW__SECRETS__BACKEND", "hizo.airflow.secrets.HizoBackend")
    monkeypatch.setenv("AIRFLOW__SECRETS__BACKEND_KWARGS", json.dumps({"prefix": PREFIX, "optional": "variables/plain*"}))
    monkeypatch.setenv("AIRFLOW_CONN_DB", "postgres://old:old@db")
    monkeypatch.setenv("AIRFLOW_VAR_KEY", "old")
    monkeypatch.setenv("AIRFLOW_VAR_PLAIN", "from Airflow")
    import airflow.sdk

    return airflow.sdk


def refusal(look_up):
    """Returns the traceback of a refused lookup, or None if the value came from Hizo."""
    try:
        found = look_up()
    except PermissionError:
        return traceback.format_exc()
    assert getattr(found, "password", found) != "old"
    return None


def records(cluster, job):
    return cluster.json(f"audit search --principal workload/{job.name}")["records"]


def test_user_and_password_change_together(cluster, sdk):
    def changed():
        db = sdk.Connection.get("db")
        assert (db.login, db.password) in [("a", "p@/:#1"), ("b", "two")]
        assert (db.conn_type, db.port, db.extra_dejson) == ("postgres", 5432, {"k": "v"})
        return db.login == "b"

    assert not changed()
    cluster.put(f"{PREFIX}/connections/db", username="b", password="two", login="stale")
    until(changed)
    assert asyncio.run(sdk.Connection.async_get("db")).password == "two"


def test_connection_as_uri(cluster, sdk):
    cluster.hizo(f"secret put {PREFIX}/connections/db --replace conn_uri=-", "mysql://u:p%40@h/d")
    db = sdk.Connection.get("db")
    assert (db.conn_type, db.login, db.password, db.schema) == ("mysql", "u", "p@", "d")


def test_configuration(sdk):
    env = {"AIRFLOW__API__SECRET_KEY_SECRET": "signing"}
    script = "from airflow.configuration import conf; print(conf.get('api', 'secret_key'))"
    assert run(sys.executable, "-c", script, env=env | {"AIRFLOW_CONFIG": os.devnull}).endswith("signs")


def test_misses_and_other_processes_leave_no_record(cluster, job, sdk):
    assert (sdk.Variable.get("key"), sdk.Connection.get("db").login) == ("one", "a")
    before = records(cluster, job)
    assert sdk.Variable.get("plain") == "from Airflow"
    for number in range(50):
        assert sdk.Variable.get(f"plain {number}#?", "default") == "default"
    assert '"connections/unknown" to "optional"' in refusal(lambda: sdk.Connection.get("unknown"))
    # The scheduler and the API server search with these classes.
    script = "import airflow.models as m; print(m.Variable.get('key'), m.Connection.get_connection_from_secrets('db').login)"
    assert run(sys.executable, "-c", script).endswith("one a")
    assert records(cluster, job) == before != []


@pytest.mark.parametrize("fault", ["grant withdrawn", "workload disabled", "agent stopped"])
def test_failure_never_gives_the_old_value(cluster, job, agent, sdk, fault):
    hizo.configure(timeout=3)
    lookups = [
        lambda: sdk.Connection.get("db"),
        lambda: asyncio.run(sdk.Connection.async_get("db")),
        lambda: sdk.Variable.get("key", "old"),
    ]
    assert not any(map(refusal, lookups))
    if fault == "grant withdrawn":
        cluster.hizo(f"pipeline env unset {job.pipeline} hizo://{PREFIX}/connections/db#* hizo://{PREFIX}/variables/key#*")
    elif fault == "workload disabled":
        cluster.hizo(f"workload disable {job.name}")
    else:
        agent.stop()
    until(lambda: all(map(refusal, lookups)))


@pytest.mark.parametrize("fields", [{"port": "s3cret"}, {"conn_uri": "postgres://a:s3cret@db"}])
def test_malformed_connection_is_an_error_without_values(cluster, sdk, fields):
    cluster.put(f"{PREFIX}/connections/db", **fields)
    error = refusal(lambda: sdk.Connection.get("db"))
    assert "Check its fields" in error
    assert "s3cret" not in error

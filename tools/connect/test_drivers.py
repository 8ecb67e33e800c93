"""The fields of a reference fit real drivers and package managers, and a rotation spares idle sessions."""

import functools
import http.server
import json
import shutil
import subprocess
import sys
import time
import zipfile
from pathlib import Path

import optuna
import psycopg
import pytest

from fixtures import HOST, Run, options, pipeline, user_at
from harness import BIN, PACKAGE, free_port, run, unique, until
from wire import Listener

SOURCES = Path(__file__).with_name("drivers")
INHERITED = {"PGHOST": "db.example", "PGPORT": "1", "PGUSER": "other", "PGPASSWORD": "other", "PGDATABASE": "other"}


@pytest.fixture(scope="session")
def installed():
    """The folder of the drivers that are not Python packages."""
    if missing := [name for name in ("npm", "mvn", "javac", "cargo") if not shutil.which(name)]:
        pytest.skip(f"the drivers need {missing}")
    folder = PACKAGE.parents[1] / "build/drivers"
    shutil.copytree(SOURCES, folder / "source", dirs_exist_ok=True)
    run("npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--prefix", folder, "pg@8.23.1")
    if not (folder / "postgresql-42.7.15.jar").exists():
        run("mvn", "-q", "dependency:copy", "-Dartifact=org.postgresql:postgresql:42.7.15", f"-DoutputDirectory={folder}")
    subprocess.run(["cargo", "build", "--quiet", "--target-dir", folder], cwd=folder / "source", check=True)
    return folder


@pytest.mark.parametrize(
    ("prefix", "env"),
    [
        pytest.param([], {}, id="plain"),
        pytest.param(["unshare", "--map-user=54321", "env", "-u", "USER", "-u", "LOGNAME"], {}, id="no passwd entry"),
        pytest.param([], INHERITED | {"PGSSLMODE": "require"}, id="inherited settings"),
    ],
)
def test_every_driver_connects(cluster, postgres, installed, prefix, env):
    """Observed with the versions in docs/reference/compatibility.md:

    - If a URL names no user, libpq and asyncpg look up the user ID, and fail without a passwd entry.
    - pydantic's PostgresDsn rejects a URL without a host (pydantic/pydantic#11023).
    - SQLAlchemy passes sslmode to asyncpg and pg8000, which have no such argument.
    - node-postgres applies PGSSLMODE to Unix sockets too.
    - pgjdbc takes neither a socket nor USER:PASSWORD@, and overwrites application_name after the login.
    """
    role, _ = postgres.account()
    database = postgres.upstream(role)
    fields = {"URL": "url", "SOCKET_URL": "socket_url", "JDBC": "jdbc"}
    fields |= {name.upper(): f"postgresql+{name}" for name in ("asyncpg", "pg8000", "psycopg", "psycopg2")}
    job = pipeline(cluster, **{name: f"{database}#{field}" for name, field in fields.items()})
    env = job.direct() | env | {"DRIVERS": str(installed)}
    results = json.loads(run(BIN / "hizo", "run", "--", *prefix, sys.executable, SOURCES / "query.py", env=env))
    assert len(results) > 30
    assert {name: result for name, result in results.items() if result != f"{role} hizo"} == {}


def rotating(cluster, postgres, flags):
    """Returns a run, and a function that rotates its password and waits until the proxy has the new one."""
    (admin, _), (first, _), (second, _) = postgres.account("SUPERUSER"), postgres.account(), postgres.account()
    target = postgres.options(admin=f"ml/{admin}", roles=f"{first},{second}")
    cluster.hizo(f"rotation set ml/{first} --every 720h --grace 0s --wait-for-consumers --target postgresql {target} {flags}")
    job = Run(pipeline(cluster, URL=postgres.upstream(first)))
    job.stage = lambda: cluster.json(f"rotation status ml/{first}")["stage"]

    def rotate():
        cluster.hizo(f"rotation run ml/{first} --wait")
        until(lambda: user_at(job["URL"]) == second)

    return job, rotate


def test_optuna_loses_no_trial(cluster, postgres):
    """Optuna 5.1.0 keeps its connection idle during a trial, and sets pool_pre_ping for MySQL only.

    If the connection is closed, the study stops with "AssertionError: Should not reach." (optuna/study/_optimize.py).
    """

    def objective(_):
        rotate()
        time.sleep(70)  # the training
        return 7

    job, rotate = rotating(cluster, postgres, "--option disconnect=yes")
    with job:
        study = optuna.create_study(storage=job["URL"])
        study.optimize(objective, n_trials=1)
        assert (study.best_value, job.stage()) == (7, "promoted")


@pytest.mark.parametrize("flag", ["--option disconnect=yes", "--revoke-issued"])
def test_an_idle_session_is_closed_before_the_deadline(cluster, postgres, flag):
    job, rotate = rotating(cluster, postgres, f"--deadline 20s {flag}")
    with job, psycopg.connect(job["URL"], autocommit=True) as idle:
        rotate()
        job.until(lambda: "closed an idle connection" in job.err.read_text())
        with pytest.raises(psycopg.errors.AdminShutdown, match="hizo: "):
            idle.execute("SELECT")
        until(lambda: job.stage() == "idle")
        assert user_at(job["URL"])


def test_revocation_does_not_wait_for_the_deadline(cluster, postgres):
    job, rotate = rotating(cluster, postgres, "--option disconnect=yes")
    with job, psycopg.connect(job["URL"], autocommit=True) as idle:
        rotate()
        cluster.hizo(f"pipeline env unset {job.job.pipeline} URL")
        with pytest.raises(psycopg.OperationalError):
            idle.execute("SELECT pg_sleep(30)")
        until(lambda: job.stage() == "idle")


def test_a_lock_file_of_uv_works_in_the_next_run(cluster, api, tmp_path):
    """uv 0.13.15 stores the index's URL in uv.lock without its user and password, and --locked compares that URL.

    The links of pypiserver 2.4.3 begin with /packages/, so they lose a pass in the path. This index imitates them.
    """
    index, project, wheel = tmp_path / "index", tmp_path / "project", "packages/demo-1-py3-none-any.whl"
    for folder in index / "simple/demo", index / "packages", project:
        folder.mkdir(parents=True)
    (index / "simple/demo/index.html").write_text(f'<a href="/{wheel}">demo-1-py3-none-any.whl</a>')
    with zipfile.ZipFile(index / wheel, "w") as archive:
        archive.writestr("demo.py", "")
        archive.writestr("demo-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: demo\nVersion: 1\n")
        archive.writestr("demo-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr("demo-1.dist-info/RECORD", "")
    (project / "pyproject.toml").write_text('[project]\nname = "job"\nversion = "1"\ndependencies = ["demo"]\n')

    serve = functools.partial(http.server.SimpleHTTPRequestHandler, client_address=(HOST, 0), server=None, directory=index)
    with Listener(serve) as server:
        upstream, flags = unique("ml/index"), options(url=f"http://{HOST}:{server.address[1]}", tls="disable", allow="GET /**")
        cluster.hizo(f"upstream put {upstream} --kind http --secret {api.secret} {flags}")
        job = pipeline(cluster, INDEX=f"{upstream}#basic_url:{free_port()}", PASS=f"{upstream}#pass")
        env, passes = job.direct() | {"UV_NO_CACHE": "1", "UV_NO_CONFIG": "1", "UV_PYTHON": sys.executable}, []
        for command in "lock", "sync --locked", "sync --frozen --reinstall":
            script = f'echo $PASS; UV_DEFAULT_INDEX=$INDEX/simple/ "$0" -m uv {command}'
            passes.append(run(BIN / "hizo", "run", "--", "sh", "-c", script, sys.executable, env=env, cwd=project))
    assert len(set(passes)) == 3 and passes[0] not in (project / "uv.lock").read_text()
    run(project / ".venv/bin/python", "-c", "import demo")

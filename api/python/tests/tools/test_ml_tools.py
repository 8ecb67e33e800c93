"""Runs the examples of docs/guides/ml-tools.md with the real tools: make e2e SUITE=ml-tools

A worker starts first, with its own login. Then the password changes, and another process submits the job.
"""

import base64
import contextlib
import hashlib
import importlib.util
import json
import os
import re
import shlex
import signal
import socket
import sqlite3
import sys
import tempfile
import urllib.request
import zlib
from pathlib import Path

import pytest

import hizo
from canary import leaks
from harness import BIN, PACKAGE, PATIENCE, Process, free_port, run, unique, until

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(not importlib.util.find_spec("metaflow"), reason="needs tox -e ml-tools")]
GUIDE = PACKAGE.parents[1] / "docs/guides/ml-tools.md"
BLOCK = re.compile(r"(?:<!-- file: (\S+) -->\s*)?^```\w+\n(.*?)^```", re.DOTALL | re.MULTILINE)
CANARY = "canary-7f3a9c51e8"
OLD, NEW = f"{CANARY}-old", f"{CANARY}-new"
DATASET = "control-52b0d6e4a1"  # an ordinary parameter, which shows that the search sees what a tool stores
APP = """
import hashlib

def train(dataset, password):
    with open({log!r}, "a") as log:
        print(hashlib.sha256(password.encode()).hexdigest(), file=log)
    return "done"
"""
SETTINGS = {"PYTHONUNBUFFERED": "1", "DO_NOT_TRACK": "true", "DVC_NO_ANALYTICS": "1"}
GIT = "git init -q; git config user.name a; git config user.email a@example.com; dvc init -q"


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def http(port, path, body=None, **headers):
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", body, headers | {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=PATIENCE) as response:
        return response.read()


def sh(script, env=None):
    return run("sh", "-ec", f"exec 2>&1; {script}", env=env)


class Project(contextlib.ExitStack):
    """The home and temporary folder of a tool, with its working folder `src` and the output of its servers."""

    def __init__(self, cluster, secret, home):
        super().__init__()
        self.cluster, self.secret, self.home, self.servers = cluster, secret, home, []
        cluster.put(secret, password=OLD)
        self.job = cluster.job(secret, f"DB_PASSWORD=hizo://{secret}#password")
        self.login = self.job.direct()
        (home / "src").mkdir()
        (home / "lib").mkdir()
        (home / "lib/app.py").write_text(APP.format(log=str(home / "trained")))

    def recipe(self, tool, *changes):
        """Writes the files of the guide's section, and returns its commands. A change is (old text, new text)."""
        section = GUIDE.read_text().split(f"\n## {tool}\n")[1].split("\n## ")[0]
        for old, new in (("ml/db", self.secret), ("iris", DATASET), *changes):
            section = section.replace(old, str(new))
        commands = []
        for file, block in BLOCK.findall(section):
            if file:
                Path(file).write_text(block)
            else:
                commands += block.splitlines()
        return commands

    def start(self, command, env=None):
        # Prefect and Dagster turn SIGTERM into SIGINT, which a background job of a shell ignores.
        server = Process("env", "--default-signal=INT", "sh", "-c", f"exec {command} >&2", env=env)
        self.servers.append(self.enter_context(server))
        return server

    def rotate(self):
        self.cluster.put(self.secret, password=NEW)

    def trained(self):
        """Returns the passwords that app.train has received."""
        lines = (self.home / "trained").read_text().split() if (self.home / "trained").exists() else []
        return [{digest(OLD): OLD, digest(NEW): NEW}.get(line, "another text") for line in lines]

    def stores(self, pattern):
        """Reports whether the search finds the ordinary parameter in a file whose name matches."""
        return any(re.search(pattern, name) for name in leaks(self.home, DATASET))


@pytest.fixture
def project(cluster, secret, use, monkeypatch):
    """Searches the tool's files for the canary twice: while its servers run, and after they have stopped."""
    with tempfile.TemporaryDirectory() as home:  # tmp_path is too long for Ray's sockets
        with Project(cluster, secret, Path(home)) as project:
            folders = dict.fromkeys(("HOME", "TMPDIR", "DVC_SITE_CACHE_DIR"), home)
            path = os.pathsep.join([str(BIN), str(Path(sys.executable).parent), os.environ["PATH"]])
            use(folders | {"PATH": path, "PYTHONPATH": f"{home}/lib", "USER": "tester"} | SETTINGS)
            monkeypatch.chdir(f"{home}/src")
            yield project
            for folder in project.home, *(server.err.parent for server in project.servers):
                assert leaks(folder, CANARY) == []
        assert leaks(project.home, CANARY) == []


@pytest.fixture
def agent(project):
    """The environment of a process that uses an agent."""
    with project.job.agent(pipeline=True) as agent:
        yield agent.env


def test_the_search_sees_through_each_format(tmp_path):
    text = f"{CANARY} ".encode() * 9
    (tmp_path / "a").write_bytes(text)
    sh(f"cd {tmp_path}; git init -q; git add a; tar czf a.tgz .git")
    sh(f"cd {tmp_path}; {sys.executable} -m zipfile -c a.zip a; {sys.executable} -m tarfile -c a.tar.xz a")
    sh(f"cd {tmp_path}; {sys.executable} -m tarfile -c a.tar.bz2 a")
    for shift in range(4):
        for encode in base64.encodebytes, base64.urlsafe_b64encode, base64.b16encode:
            (tmp_path / f"{encode.__name__}{shift}").write_bytes(b"a" * shift + encode(b"\xff" * (50 + shift) + CANARY.encode()))
    (tmp_path / "nested").write_text(json.dumps(base64.encodebytes(zlib.compress(os.urandom(99) + text)).decode()))
    # No page of 512 bytes holds the whole of the compressed cell, which is only in the write-ahead log.
    with contextlib.closing(sqlite3.connect(tmp_path / "a.db", isolation_level=None)) as db:
        db.executescript("PRAGMA page_size = 512; PRAGMA journal_mode = WAL; CREATE TABLE t (c)")
        db.execute("INSERT INTO t VALUES (?)", [zlib.compress(os.urandom(2000).hex().encode() + text)])
        found = leaks(tmp_path, CANARY)
    expected = {file.name for file in tmp_path.iterdir() if file.is_file()}
    assert {name for name in found if not name.startswith(".git/objects/")} == expected
    assert len(found) == len(expected) + 1
    assert leaks(tmp_path, OLD) == []


# Hydra has no worker that outlives a command. The closest are joblib's processes, which get a pickled configuration.
@pytest.mark.parametrize("launcher", ["basic", "joblib"])
def test_hydra(project, launcher):
    project.recipe("Hydra")
    Path("train.py").write_text("""
import logging, pathlib, pickle, app, hydra
from omegaconf import OmegaConf

@hydra.main(config_path=".", config_name="config", version_base=None)
def main(config):
    OmegaConf.resolve(config)
    OmegaConf.save(config, "resolved.yaml")
    pathlib.Path("config.pkl").write_bytes(pickle.dumps(config))
    logging.info("%s %s", config, config.password.reveal())
    app.train(config.dataset, config.password.reveal())

main()
""")
    options = f"hydra/launcher={launcher}" + " hydra.launcher.n_jobs=2" * (launcher == "joblib")
    assert CANARY not in sh(f"hizo run --mask -- python train.py --multirun +dataset={DATASET},b {options}", project.login)
    assert project.trained() == [OLD, OLD]
    assert ["****" in log.read_text() for log in project.home.rglob("train.log")] == [True, True]
    assert project.stores(r"\.hydra/")


def test_the_hydra_guide(project, cluster):
    """Two people who have never logged in follow docs/guides/hydra.md."""
    app, users = unique("ml/app"), {name: unique(name) for name in ("alice", "carol")}
    for user in users.values():
        cluster.hizo(f"user create {user} --password-stdin", "a long password")
    cluster.hizo(f"role grant SecurityEngineer {users['alice']}")
    text = GUIDE.with_name("hydra.md").read_text().replace("s3cret", CANARY)
    given = {"hizo.example.com:7300": cluster.admin_env["HIZO_ADDRS"], "~/ca.pem": cluster.admin_env["HIZO_CACERT"]}
    login = {"hizo login": "echo a long password | hizo login --password-stdin --yes"}
    for old, new in (users | given | login | {"ml/app": app}).items():
        text = text.replace(old, new)
    *files, (_, alice), (_, carol) = BLOCK.findall(text)
    assert len(alice.splitlines()) <= 8
    Path("conf").mkdir()
    for file, block in files:
        Path(file).write_text(block)
    Path("train.py").write_text("""
import logging, os, app, hydra
from omegaconf import OmegaConf

@hydra.main(config_path="conf", config_name="config", version_base=None)
def main(config):
    logging.info("%s %s", OmegaConf.to_yaml(config, resolve=True), os.environ["HF_TOKEN"])
    app.train("", config.db.password)

main()
""")
    sh("git init -q; git config user.name a; git config user.email a@example.com; set -a; . ./.env; python train.py")
    assert len(leaks(project.home, CANARY)) == 2  # .env and the log of that run
    assert CANARY not in sh(alice)
    assert CANARY not in sh(f"git clone -q . ~/carol/src; export HOME=~/carol; cd ~/src; {carol}")
    assert (project.home / "trained").read_text().split() == [digest(f"{CANARY}-password")] * 3


def test_dvc(project):
    repro, queue, start = project.recipe("DVC")
    Path("params.yaml").write_text("dataset: first")
    Path("train.py").write_text("import app, os; app.train('', os.environ['PGPASSWORD'])")
    sh(f"{GIT}; {repro}; git add .; git commit -qm a", project.login)
    assert project.trained() == [OLD]

    assert project.start(start, project.login).process.wait(PATIENCE) == 0
    worker = int(until(lambda: "".join(file.read_text() for file in Path(".dvc").rglob("dvc-exp-worker-1.pid"))))
    os.kill(worker, signal.SIGSTOP)  # it would exit after ten seconds with an empty queue
    try:
        project.rotate()
        sh(queue)
    finally:
        os.kill(worker, signal.SIGCONT)
    until(lambda: not Path(f"/proc/{worker}").exists())
    assert project.trained() == [OLD, OLD]
    assert "Success" in sh("dvc queue status")
    assert project.stores(r"\.git/objects/")


def test_dvc_with_hydra_commits_only_the_reference(project, agent):
    project.recipe("Hydra")
    Path("dvc.yaml").write_text("stages: {train: {cmd: python train.py, params: [password]}}")
    Path("train.py").write_text("""
import app, hizo.omegaconf, omegaconf
hizo.omegaconf.register()
app.train("", omegaconf.OmegaConf.load("params.yaml").password.reveal())
""")
    sh(f"mkdir conf; mv config.yaml conf; touch params.yaml; {GIT}; dvc config hydra.enabled true; git add .; git commit -qm a")
    assert CANARY not in sh("dvc exp run", agent)
    assert project.trained() == [OLD]
    Path("conf/config.yaml").write_text(f"password: ${{hizo.reveal:'{project.secret}#password'}}")
    assert "DVC would write" in sh("! dvc exp run", agent)


@pytest.mark.parametrize("through", ["run", "agent"])
def test_ray(project, request, through):
    port = free_port()
    start, submit = project.recipe("Ray", ("8265", port))
    env = project.login
    if through == "agent":
        start, env = start.removeprefix("hizo run -- "), request.getfixturevalue("agent")
        hook = re.search(r"`(runtime_env=.*?)`", GUIDE.read_text())[1]
        step = "lambda: app.train('', os.environ['DB_PASSWORD'])"
        Path("job.py").write_text(f"import app, os, ray; ray.init({hook}); ray.get(ray.remote({step}).remote())")
    ports = f"--port {free_port()} --dashboard-port {port} --dashboard-agent-listen-port {free_port()}"
    ports += " --min-worker-port 7000 --max-worker-port 7999"  # the default range includes those of free_port
    small = "--num-cpus 1 --object-store-memory 80000000 --disable-usage-stats"
    token = sh("ray get-auth-token --generate 2>/dev/null")
    os.environ.update(RAY_raylet_start_wait_time_s=str(PATIENCE), RAY_worker_register_timeout_seconds=str(PATIENCE))
    head = project.start(f"{start} {ports} --ray-client-server-port {free_port()} {small}", env)
    head.until(lambda: "Ray runtime started" in head.err.read_text())
    project.rotate()
    if through == "agent":
        until(lambda: hizo.Client(agent=env["HIZO_AGENT"]).variables()["DB_PASSWORD"].reveal() == NEW)
    assert CANARY not in sh(submit)
    assert project.trained() == [NEW]
    (project.home / "jobs.json").write_bytes(http(port, "api/jobs/", Authorization=f"Bearer {token}"))


def test_dask(project, agent):
    from distributed import Client, LocalCluster

    def step(value=None):
        return hashlib.sha256(value.reveal_bytes() if value else os.environ.get("DB_PASSWORD", "").encode()).hexdigest()

    with LocalCluster(n_workers=0, processes=False, protocol="tcp", dashboard_address=None) as dask, Client(dask) as client:
        (worker,) = project.recipe("Dask", ("tcp://scheduler:8786", dask.scheduler_address))
        project.start(f"{worker} --no-nanny --no-dashboard --name preloaded", agent)
        project.start(f"{worker.removesuffix('--preload hizo')} --no-nanny --no-dashboard --name plain", agent)
        client.wait_for_workers(2, PATIENCE)

        def on(name, *arguments):
            return client.submit(step, *arguments, workers=[name], pure=False).result(PATIENCE)

        assert on("preloaded") == digest(OLD) != on("plain")
        assert on("plain", hizo.Client(agent=agent["HIZO_AGENT"]).get(f"{project.secret}#password")) == digest(OLD)
        client.run(hizo.env)
        assert on("plain") == digest(OLD)


# Metaflow has no worker that outlives a command. Each step is a new process, which fetches its own values.
def test_metaflow(project, agent):
    project.recipe("Metaflow")
    assert CANARY not in sh("python flow.py --no-pylint run", agent)
    assert project.trained() == [OLD]


def test_metaflow_renames_masks_and_keeps_a_secret_as_an_artifact(project, agent):
    source = re.search(r'`(\{"type": "hizo".*?)`', GUIDE.read_text())[1].replace("ml/db", project.secret)
    Path("flow.py").write_text(f"""
import os, app, hizo
from metaflow import FlowSpec, secrets, step

class Flow(FlowSpec):
    @secrets(sources=[{source}])
    @step
    def start(self):
        app.train("", os.environ["PGPASSWORD"])
        print(os.environ["PGPASSWORD"])
        self.dataset, self.password = "{DATASET}", hizo.get("{project.secret}#password")
        self.next(self.end)

    @step
    def end(self):
        assert "PGPASSWORD" not in os.environ
        app.train("", self.password.reveal())

Flow()
""")
    assert CANARY not in sh("python flow.py --no-pylint run", agent | {"HIZO_MASK": "1"})
    assert project.trained() == [OLD, OLD]
    assert project.stores(r"\.metaflow/Flow/data/")


def test_prefect(project):
    start, deploy, submit = project.recipe("Prefect")
    port = free_port()
    os.environ.update(PREFECT_API_URL=f"http://127.0.0.1:{port}/api", PREFECT_SERVER_ANALYTICS_ENABLED="false")
    project.start(f"prefect server start --no-ui --port {port}").until(lambda: listens(port))
    worker = project.start(start, project.login)
    worker.until(lambda: "started!" in worker.err.read_text())
    project.rotate()
    assert CANARY not in sh(f"{deploy}; {submit}")
    assert project.trained() == [NEW]
    assert project.stores(r"prefect\.db$")


def test_dagster(project):
    port = free_port()
    (start,) = project.recipe("Dagster", ("4266", port))
    os.environ.update(DAGSTER_HOME=str(project.home))
    (project.home / "dagster.yaml").write_text("telemetry: {enabled: false}")
    Path("workspace.yaml").write_text(f"load_from: [grpc_server: {{host: localhost, port: {port}, location_name: ml}}]")
    server = project.start(start, project.login)
    server.until(lambda: "Started Dagster code proxy server" in server.err.read_text())
    project.rotate()
    assert CANARY not in sh("dagster job launch --job train")
    daemon = project.start("dagster-daemon run")
    daemon.until(lambda: re.search("RUN_(SUCCESS|FAILURE)", server.err.read_text()))
    assert project.trained() == [OLD], server.err.read_text()
    assert project.stores(r"runs\.db$")


def test_mlflow(project):
    port = free_port()
    save, serve = project.recipe("MLflow", ("5001", port))
    with Path("save.py").open("a") as file:
        file.write(f"mlflow.trace(lambda dataset, password: None)('{DATASET}', password)")
    assert CANARY not in sh(save, project.login)
    # The worker is the model server, and the job is a request. The run that saved the model has ended.
    project.start(serve, project.job.direct()).until(lambda: listens(port))
    project.rotate()
    assert b"done" in http(port, "invocations", b'{"inputs": ["a"]}')
    assert project.trained()[-1] == NEW
    assert project.stores(r"mlflow\.db$")


# Without Kubernetes, KFP has no worker. The closest is a local run of the compiled file, in a clean environment.
def test_kubeflow_pipelines(project):
    (build,) = project.recipe("Kubeflow Pipelines")
    assert CANARY not in sh(f"hizo run -- {build}; rm pipeline.py", project.login)
    project.rotate()
    Path("local.py").write_text("""
from kfp import components, local
local.init(local.SubprocessRunner(use_venv=False))
components.load_component_from_file("pipeline.yaml")()
""")
    clean = project.job.direct() | {name: os.environ[name] for name in ("HOME", "TMPDIR", "PATH", "PYTHONPATH")}
    assert CANARY not in sh(f"env -i {shlex.join(map('='.join, clean.items()))} hizo run -- python local.py")
    assert project.trained() == [NEW]
    assert project.stores(r"pipeline\.yaml$")


# Snakemake has no worker of its own. Its cluster executor submits to a loop that keeps the job scripts, as schedulers do.
def test_snakemake(project):
    project.recipe("Snakemake")
    Path("train.py").write_text("import app, os, sys; app.train(sys.argv[1], os.environ['DB_PASSWORD'])")
    Path("submit.sh").write_text('cp "$1" ~/job.$$; echo ~/job.$$ > ~/queue; echo $$')
    os.mkfifo(project.home / "queue")
    project.start("""sh -c 'while read -r job; do sh "$job" </dev/null; done <>~/queue'""", project.login)
    project.rotate()
    # Snakemake has the variables too, and must not copy them to the script.
    submit = "snakemake --jobs 1 --executor cluster-generic --cluster-generic-submit-cmd 'sh submit.sh'"
    assert CANARY not in sh(f"hizo run -- {submit} --seconds-between-status-checks 1", project.job.direct())
    assert project.trained() == [NEW]
    assert len(list(project.home.glob("job.*"))) == 1
    assert project.stores(r"\.snakemake/metadata")

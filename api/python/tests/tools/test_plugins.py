"""Runs the real Hydra, DVC, Metaflow and Dask with the installed package: ./test.sh -e plugins"""

import contextlib
import hashlib
import importlib.util
import os
import re
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

import hizo
from harness import PATIENCE, Process, run

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(not importlib.util.find_spec("metaflow"), reason="needs tox -e plugins")]
CANARY = "canary-7f3a9c51e8"
DIGEST = hashlib.sha256(CANARY.encode()).hexdigest()


def leaks(folder):
    """Returns the files that hold the canary, also inside gzip, zlib (Git) or zip."""

    def holds(data):
        starts = [(m.start(), 47) for m in re.finditer(rb"\x1f\x8b\x08|\x78[\x01\x5e\x9c\xda]", data)]
        for m in re.finditer(rb"PK\x03\x04.{22}(..)(..)", data, re.DOTALL):
            starts.append((m.end() + sum(int.from_bytes(size, "little") for size in m.groups()), -15))
        for start, kind in starts:
            with contextlib.suppress(zlib.error):
                if CANARY.encode() in zlib.decompressobj(kind).decompress(data[start:]):
                    return True
        return CANARY.encode() in data

    return [file for file in folder.rglob("*") if file.is_file() and holds(file.read_bytes())]


@pytest.fixture
def project(cluster, secret, use, tmp_path, monkeypatch):
    """The working, home and temporary folder of a tool. It must hold no canary in the end."""
    cluster.put(secret, password=CANARY)
    with cluster.job(secret, f"PASSWORD=hizo://{secret}#password").agent(pipeline=True) as agent:
        folders = dict.fromkeys(("HOME", "TMPDIR", "DVC_SITE_CACHE_DIR"), str(tmp_path))
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        use(agent.env | folders | {"PATH": path, "PYTHONPATH": "", "USER": "tester", "DVC_NO_ANALYTICS": "1"})
        monkeypatch.chdir(tmp_path)
        yield tmp_path
    assert leaks(tmp_path) == []


def test_the_search_finds_compressed_files(tmp_path):
    (tmp_path / "a").write_text(CANARY * 9)
    run("sh", "-c", f"gzip -k a && {sys.executable} -m zipfile -c a.zip a && git init -q && git add a", cwd=tmp_path)
    assert len(leaks(tmp_path)) == 4


def test_hydra(project, secret):
    Path("config.yaml").write_text(f"password: ${{hizo:'{secret}#password'}}")
    Path("train.py").write_text("""
import hashlib, logging, pathlib, pickle, hydra
from omegaconf import OmegaConf

@hydra.main(config_path=".", config_name="config", version_base=None)
def main(config):
    OmegaConf.resolve(config)
    OmegaConf.save(config, "resolved.yaml")
    pathlib.Path("config.pkl").write_bytes(pickle.dumps(config))
    logging.info("%s %s", config, config.password.reveal())
    print(hashlib.sha256(config.password.reveal_bytes()).hexdigest())

main()
""")
    output = run("python", "train.py", "--multirun", "+seed=1,2", env={"HIZO_MASK": "1"})
    assert output.count(DIGEST) == 2
    assert CANARY not in output
    assert ["****" in log.read_text() for log in project.rglob("train.log")] == [True, True]


def test_dvc_commits_only_the_reference(project, secret):
    Path("conf").mkdir()
    Path("conf/config.yaml").write_text(f"password: ${{hizo:'{secret}#password'}}")
    Path("dvc.yaml").write_text("stages: {train: {cmd: python train.py, params: [password]}}")
    Path("train.py").write_text("""
import hashlib, hizo.omegaconf, omegaconf
hizo.omegaconf.register()
print(hashlib.sha256(omegaconf.OmegaConf.load("params.yaml").password.reveal_bytes()).hexdigest())
""")
    setup = "git init -q; git config user.name a; git config user.email a@example.com; dvc init -q; dvc config hydra.enabled true"
    assert DIGEST in run("sh", "-ec", f"{setup}; touch params.yaml; git add *.* conf .dvc; git commit -qm a; dvc exp run")
    Path("conf/config.yaml").write_text(f"password: ${{hizo.reveal:'{secret}#password'}}")
    done = subprocess.run(["dvc", "exp", "run"], text=True, capture_output=True, timeout=PATIENCE)
    assert done.returncode != 0
    assert "DVC would write" in done.stderr


def test_metaflow(project, secret):
    Path("flow.py").write_text(f"""
import hashlib, os, hizo
from metaflow import FlowSpec, secrets, step

class Flow(FlowSpec):
    @secrets(sources=["hizo.{secret}", dict(type="hizo", id="{secret}#password", options=dict(env_var_name="KEY"))])
    @step
    def start(self):
        assert os.environ["KEY"] == os.environ["password"]
        print(hashlib.sha256(os.environ["KEY"].encode()).hexdigest(), os.environ["KEY"])
        self.password = hizo.get("{secret}#password")
        self.next(self.end)

    @step
    def end(self):
        assert "password" not in os.environ
        print(hashlib.sha256(self.password.reveal_bytes()).hexdigest())

Flow()
""")
    output = run("python", "flow.py", "--no-pylint", "run", env={"HIZO_MASK": "1"})
    assert output.count(DIGEST) == 2
    assert CANARY not in output


def test_dask(project, secret):
    from distributed import Client, LocalCluster

    def digest(value=None):
        return hashlib.sha256(value.reveal_bytes() if value else os.environ.get("PASSWORD", "").encode()).hexdigest()

    with LocalCluster(n_workers=0, processes=False, protocol="tcp", dashboard_address=None) as dask, Client(dask) as client:
        worker = "dask", "worker", dask.scheduler_address, "--no-nanny", "--no-dashboard", "--name"
        with Process(*worker, "plain") as plain, Process(*worker, "preloaded", "--preload", "hizo") as preloaded:
            client.wait_for_workers(2, PATIENCE)

            def on(name, *arguments):
                return client.submit(digest, *arguments, workers=[name], pure=False).result(PATIENCE)

            assert on("preloaded") == DIGEST != on("plain")
            assert on("plain", hizo.get(f"{secret}#password")) == DIGEST
            client.run(hizo.env)
            assert on("plain") == DIGEST
            assert leaks(plain.err.parent) + leaks(preloaded.err.parent) == []

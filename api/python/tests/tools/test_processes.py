"""The package in the process models of real tools."""

import signal
import sys
from pathlib import Path

import pytest

from harness import PATIENCE, Process, run

LIGHT = ["threads", "processes-fork", "processes-spawn", "gunicorn"]
HEAVY = ["processes-forkserver", "dataloader-fork", "dataloader-forkserver", "dataloader-spawn", "ray", "celery"]


@pytest.mark.parametrize("model", LIGHT + [pytest.param(model, marks=pytest.mark.heavy) for model in HEAVY])
def test_workers_follow_and_acknowledge(cluster, secret, transport, tmp_path, model):
    def versions():
        return [int(consumer["version"]) for consumer in cluster.json(f"secret consumers {secret}")["consumers"]]

    env = {"SECRET": secret, "MARKS": str(tmp_path), "RAY_USAGE_STATS_ENABLED": "0"}
    with Process(sys.executable, Path(__file__).with_name("workers.py"), model, env=env) as job:
        job.until(lambda: len(list(tmp_path.glob("holds-?-one"))) == 2 and versions())
        cluster.put(secret, password="two")
        job.until(lambda: len(list(tmp_path.glob("follows-?"))) == 2)
        held = versions()
        assert held == [1] if transport == "agent" else 1 in held

        (tmp_path / "release").touch()
        job.until(lambda: set(versions()) == {2})

        (tmp_path / "end").touch()
        assert job.process.wait(PATIENCE) == 0, job.err.read_text()
        job.stop(signal.SIGKILL)  # Celery's worker outlives SIGTERM


MANY_WORKERS = """
import multiprocessing, sys
import http.client, json  # once instead of 64 times
from hizo import get

def work():
    start.wait()
    assert get(sys.argv[1]).reveal() == "one"

fork = multiprocessing.get_context("fork")
start = fork.Barrier(64)
workers = [fork.Process(target=work) for _ in range(64)]
for worker in workers:
    worker.start()
for worker in workers:
    worker.join()
    assert worker.exitcode == 0
"""


def test_64_forked_workers_cause_one_call(cluster, secret, job, agent):
    run(sys.executable, "-c", MANY_WORKERS, f"{secret}#password")
    assert len(cluster.json(f"audit search --principal workload/{job.name} --releases-and-denials")["records"]) == 1

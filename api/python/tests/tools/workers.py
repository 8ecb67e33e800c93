"""`python workers.py MODEL` runs two workers in one process model. They talk to test_processes.py by files in MARKS."""

import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import hizo
from harness import until

SECRET, MARKS = os.environ["SECRET"], Path(os.environ["MARKS"])

# A forked worker inherits a used connection and a follower whose thread is gone.
hizo.get(f"{SECRET}#password")
FOLLOWER = hizo.follow(f"{SECRET}#password")


def work(number, follower=FOLLOWER):
    with follower.hold(f"worker {number}") as hold:
        (MARKS / f"holds-{number}-{hold.fields['password'].reveal()}").touch()
        until(lambda: follower() == "two")
        # Workers that shared a connection would get each other's responses.
        for _ in range(10):
            assert hizo.get(f"{SECRET}#password").reveal() == "two"
            assert SECRET in hizo.available()
        (MARKS / f"follows-{number}").touch()
        until((MARKS / "release").exists)
    until((MARKS / "end").exists)
    return number


def threads():
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(work, range(2)))


def processes(method):
    with ProcessPoolExecutor(2, multiprocessing.get_context(method)) as pool:
        return list(pool.map(work, range(2)))


class Dataset:
    def __init__(self):
        self.follower = FOLLOWER  # spawn and forkserver pickle it

    def __len__(self):
        return 2

    def __getitem__(self, number):
        return work(number, self.follower)


def dataloader(method):
    from torch.utils.data import DataLoader

    return list(DataLoader(Dataset(), batch_size=None, num_workers=2, multiprocessing_context=method))


def ray():
    import ray

    ray.init(address="local", num_cpus=2, include_dashboard=False, object_store_memory=100 << 20)
    # The object store holds the reference, and the worker fetches the value.
    secret = hizo.get(f"{SECRET}#password")
    assert ray.get(ray.remote(lambda copy: copy.reveal()).remote(ray.put(secret))) == secret.reveal()
    return ray.get([ray.remote(work).remote(number, FOLLOWER) for number in range(2)])


def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % work(int(environ["QUERY_STRING"]))]


def gunicorn():
    import socket
    from urllib.request import ProxyHandler, build_opener

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(2) as pool:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}/", listener.fileno()
        _serve(f"gunicorn --preload --workers 2 --timeout 0 --bind fd://{fd} workers:wsgi", pass_fds=[fd])
        return list(pool.map(lambda number: int(build_opener(ProxyHandler({})).open(f"{url}?{number}").read()), range(2)))


def celery(role="client"):
    from celery import Celery

    app = Celery(broker="filesystem://", backend=f"file://{MARKS}")
    queue = MARKS / "queue"
    queue.mkdir(exist_ok=True)
    app.conf.broker_transport_options = {"data_folder_in": queue, "data_folder_out": queue, "control_folder": MARKS}
    task = app.task(name="work")(work)
    if role == "worker":
        return app.worker_main(["worker", "--pool=prefork", "--concurrency=2"])
    results = [task.delay(number) for number in range(2)]
    _serve("workers celery-worker")
    return [result.get() for result in results]


def _serve(command, **popen):
    """Starts a module in this process group, which the test ends."""
    subprocess.Popen([sys.executable, "-m", *command.split()], cwd=Path(__file__).parent, stdout=sys.stderr, **popen)


if __name__ == "__main__":
    model, *arguments = sys.argv[1].split("-")
    assert globals()[model](*arguments) == [0, 1]

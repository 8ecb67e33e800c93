"""Three processes of hizod and an agent, which all tests of one run share. Importing this module starts them."""
import atexit
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

import hvac

HERE = Path(__file__).resolve().parent
DIR = Path(tempfile.mkdtemp(prefix="hizo-clients-"))
atexit.register(shutil.rmtree, DIR)
CA, PASSWORD = str(DIR / "dev/ca.pem"), "correct horse battery"
for key in list(os.environ):
    if re.match(r"(?i)(hizo|vault|bao|xdg)_|.*_(proxy|ca_bundle)$", key):
        del os.environ[key]
os.environ["HOME"] = str(DIR)
numbers = itertools.count()
AGENT_LOGS = {}  # the file with each agent's log, by its URL


class Process:
    """Runs in the background, until the end of a with block or of the run."""

    def __init__(self, *argv, **env):
        self.out = DIR / f"{next(numbers)}.out"
        self.err = self.out.with_suffix(".err")
        with self.out.open("w") as out, self.err.open("w") as err:
            self.process = subprocess.Popen(argv, env=os.environ | env, cwd=DIR, stdout=out, stderr=err, start_new_session=True)
        atexit.register(self.__exit__)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        atexit.unregister(self.__exit__)
        try:
            os.killpg(self.process.pid, signal.SIGTERM)
        except ProcessLookupError:
            pass
        self.process.wait(60)

    def until(self, check):
        """Returns the first true result of check. Fails if the process ends before, or after two minutes."""
        end = time.monotonic() + 120
        while not (result := check()):
            assert self.process.poll() is None and time.monotonic() < end, f"{self.process}:\n{self.err.read_text()[-2000:]}"
            time.sleep(0.05)
        return result

    def counted(self):
        return [0] + [int(n) for n in re.findall(r"(?m)^(\d+)\n", self.out.read_text())]

    def reach(self, n):
        self.until(lambda: self.counted()[-1] >= n)


def run(*argv, stdin="", timeout=120, **env):
    done = subprocess.run(argv, input=stdin, env=os.environ | env, cwd=DIR, text=True, capture_output=True, timeout=timeout)
    assert done.returncode == 0, f"{argv}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def hizo(command, stdin=""):
    """Runs the command line as the administrator. Clients never get this login."""
    return run("hizo", *command.split(), stdin=stdin, **ADMIN)


def store(secret, value):
    hizo(f"secret import {secret} - --no-pipeline", json.dumps(value))


def share(vault, recipient="ml"):
    hizo(f"vault share add hizo://{vault} --with {recipient}")


def agent(workload="ml/train", other=None, **vault_api):
    """Starts hizo agent and returns its URL. `other` holds the other sections of its configuration."""
    base = DIR / str(next(numbers))
    hizo(f"workload secret-id {workload} --out {base}.id")
    base.write_text(json.dumps({"vault_api": {"listen": "127.0.0.1:0", "refresh": "1s"} | vault_api} | (other or {})))
    p = Process("hizo", "agent", "--config", base, "--login-workload", workload, "--secret-id-file", f"{base}.id")
    url = "http://" + p.until(lambda: re.search(r"address=(\S+)\n", p.err.read_text()))[1]
    AGENT_LOGS[url] = p.err
    return url


def leader():
    """Returns the leader's index in NODES."""
    return NODES.index(dev.until(lambda: hvac.Client(NODES[0], verify=CA).sys.read_leader_status()["leader_address"]))


def follower():
    """Restores all three nodes, and returns the URL of a follower's port for Vault's API."""
    while killed:
        node = killed.pop()
        p = Process("hizod", "server", "--config", node / "config.yaml")
        (node / "pid").write_text(str(p.process.pid))
        p.until(lambda: re.search(r"(?<!not )unsealed", p.err.read_text()))
    return VAULT_PORTS[leader() - 1]


def fail_over(path, writer, reader, agent_url=None):
    """Kills the leader while a person's client writes at a follower, and a job's client reads at the agent."""
    server = follower()
    store(f"ml/{path}", {"n": "1"})
    hizo(f"pipeline env set ml/train N=hizo://ml/{path}#n")
    home = tempfile.mkdtemp(dir=DIR)  # Vault's command line keeps the person's token there
    with Process(*reader, VAULT_ADDR=agent_url or AGENT) as job:
        job.reach(1)
        with Process(*writer, "person", path, VAULT_ADDR=server, VAULT_CACERT=CA, NODE_EXTRA_CA_CERTS=CA, PASSWORD=PASSWORD, HOME=home) as person:
            person.reach(4)
            if VAULT_PORTS[leader()] == server:  # a busy machine has caused an election
                hizo("cluster transfer-leader")
            killed.append(DIR / f"dev/nodes/{leader() + 1}")
            os.kill(int((killed[0] / "pid").read_text()), signal.SIGKILL)
            person.reach(person.counted()[-1] + 4)
        last = person.counted()[-1]
        job.reach(last)
    assert job.counted() == sorted(job.counted()), f"the job has read an old value: {job.counted()}"
    kv = hvac.Client(server, token=TOKEN, verify=CA).secrets.kv.v2
    for n in range(1, last + 1):
        got = kv.read_secret_version(path, n, "ml", True)["data"]["data"]
        assert got == {"n": str(n)}, f"a write was lost or doubled: version {n} is {got}"


dev = Process("hizod", "dev", "--dir", DIR / "dev", "--hsm", "software", "--exec", "sleep 3600")
dev.until((DIR / "dev/env").exists)
os.environ.update(re.findall(r"export (HIZO_\w+)='(.*)'", (DIR / "dev/env").read_text()))
ADMIN = {"HIZO_TOKEN_FILE": os.environ.pop("HIZO_TOKEN_FILE")}
TOKEN = Path(ADMIN["HIZO_TOKEN_FILE"]).read_text().strip()
NODES = ["https://" + address for address in os.environ["HIZO_ADDRS"].split(",")]
VAULT_PORTS = ["https://" + re.search(r'vault_api:\s+listen: "?([\d.:]+)', (DIR / f"dev/nodes/{n}/config.yaml").read_text())[1] for n in (1, 2, 3)]
killed = []

hizo("user create alice --password-stdin", PASSWORD)
hizo("role grant SecurityEngineer alice")
store("ml/db/main", {"password": "s3cret", "port": 5432, "admin": "not for the job"})
hizo("workload create ml/train")
hizo("pipeline create ml/train --identity ml/train")
hizo("pipeline env set ml/train PASSWORD=hizo://ml/db/main#password PORT=hizo://ml/db/main#port")
AGENT = agent()

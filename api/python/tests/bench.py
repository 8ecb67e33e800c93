"""Times reads and imports beside other clients, for docs/reference/benchmarks.md, and fails if a target is missed."""

import argparse
import contextlib
import os
import platform
import secrets
import statistics
import sys
import tempfile
import time
from importlib.metadata import version

import hizo
from harness import BIN, PACKAGE, Cluster, Process, free_port, run

VALUE = secrets.token_hex(16)
ROUNDS, READS = 20, 100
AGENT = "`hizo.get` through the agent"
RUN = "`hizo.get` through the socket of `hizo run`"
IMPORT = """
import time
def resident():
    with open("/proc/self/status") as status:
        return int(status.read().split("VmRSS:")[1].split()[0]) * 1024
size, wall, cpu = resident(), time.perf_counter(), time.process_time()
{}
print((time.perf_counter() - wall) * 1e3, (time.process_time() - cpu) * 1e3, (resident() - size) / 1e6)
"""


def import_cost(statement, runs):
    """Returns the medians of wall time (ms), CPU time (ms) and added resident memory (MB) in new processes. Linux only."""
    with tempfile.TemporaryDirectory() as cache:
        env = {"PYTHONPYCACHEPREFIX": cache, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPATH": str(PACKAGE / "src")}
        run(sys.executable, "-c", statement, env=env)  # compiles, as pip does when it installs
        samples = [map(float, run(sys.executable, "-c", IMPORT.format(statement), env=env).split()) for _ in range(runs)]
    return [statistics.median(column) for column in zip(*samples, strict=True)]


def hizo_readers(stack):
    cluster = stack.enter_context(Cluster())
    cluster.put("ml/db", password=VALUE)
    job = cluster.job("ml/db")
    login = job.direct()
    os.environ.pop("HIZO_AGENT", None)
    direct = hizo.Client(addrs=login["HIZO_ADDRS"], cacert=login["HIZO_CACERT"], token_file=login["HIZO_TOKEN_FILE"])
    os.environ.update(job.agent().env)
    following = hizo.Client()
    job_run = stack.enter_context(Process(BIN / "hizo", "run", "sh", "-c", 'echo "$HIZO_AGENT"; exec sleep 3600', env=login))
    in_run = hizo.Client(agent=job_run.until(lambda: job_run.out.read_text().strip()))
    return {
        AGENT: lambda: hizo.get("ml/db#password").reveal(),
        RUN: lambda: in_run.get("ml/db#password").reveal(),
        "`hizo.get` from three nodes": lambda: direct.get("ml/db#password").reveal(),
        "`hizo.follow`, from memory": stack.enter_context(following.follow("ml/db#password")),
    }


def hvac_readers(stack, program):
    import hvac

    address, token = f"127.0.0.1:{free_port()}", secrets.token_hex()
    argv = program, "server", "-dev", "-dev-no-store-token", f"-dev-listen-address={address}"
    server = stack.enter_context(Process(*argv, env={"VAULT_DEV_ROOT_TOKEN_ID": token}))
    server.until(lambda: "Root Token" in server.out.read_text())
    client = hvac.Client(f"http://{address}", token)
    client.session.trust_env = False  # requests would search the environment for proxies at each read
    kv = client.secrets.kv.v2

    def store():
        with contextlib.suppress(hvac.exceptions.InvalidRequest):  # the engine is still starting
            return kv.create_or_update_secret("db", {"password": VALUE})

    server.until(store)
    name = f"hvac {version('hvac')} from " + " ".join(run(program, "version").split()[:2]).rstrip(",")
    return {name: lambda: kv.read_secret_version("db", raise_on_deleted_version=True)["data"]["data"]["password"]}


def aws_readers():
    import boto3
    from aws_secretsmanager_caching import SecretCache
    from botocore.stub import Stubber

    # Two stubbed responses fill the cache. The timed reads are hits, which reach no server.
    client, id_ = boto3.Session("unused", "unused").client("secretsmanager", "us-east-1"), "1" * 32
    stubber = Stubber(client)
    stubber.add_response("describe_secret", {"VersionIdsToStages": {id_: ["AWSCURRENT"]}})
    stubber.add_response("get_secret_value", {"Name": "db", "VersionId": id_, "SecretString": VALUE})
    stubber.activate()
    cache = SecretCache(client=client)
    return {
        f"aws-secretsmanager-caching {version('aws-secretsmanager-caching')}, from memory": lambda: cache.get_secret_string("db")
    }


def time_reads(readers):
    """Returns the milliseconds of each read. The readers take turns, so that they all meet the same load of the machine."""
    times = {name: [] for name in readers}
    for _ in range(ROUNDS):
        for name, read in readers.items():
            assert read() == VALUE, name
            for _ in range(READS):
                start = time.perf_counter()
                read()
                times[name].append((time.perf_counter() - start) * 1e3)
    return times


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bao", help="the program of OpenBao or Vault")
    bao = parser.parse_args().bao
    with contextlib.ExitStack() as stack:
        reads = time_reads(hizo_readers(stack) | hvac_readers(stack, bao) | aws_readers())
        statements = "import hizo", 'import hizo; hizo.get("ml/db#password")', "import hvac", "import aws_secretsmanager_caching"
        imports = {statement: import_cost(statement, runs=9) for statement in statements}

    print(f"Python {platform.python_version()}, {os.cpu_count()} cores, load average {os.getloadavg()[0]:.1f}.\n")
    print("| read | median, ms | 99th percentile, ms |\n|---|--:|--:|")
    for name, times in reads.items():
        print(f"| {name} | {statistics.median(times):.3f} | {statistics.quantiles(times, n=100)[-1]:.3f} |")
    print("\n| in a new process | time, ms | CPU time, ms | added memory, MB |\n|---|--:|--:|--:|")
    for statement, costs in imports.items():
        print(f"| `{statement}` |", *(f"{cost:.1f} |" for cost in costs))
    if statistics.median(reads[RUN]) > 1.2 * statistics.median(reads[AGENT]):
        sys.exit("A target is missed: a read through the socket of hizo run within 1.2 times a read through the agent.")
    wall, _, size = imports["import hizo"]
    if statistics.median(reads[AGENT]) >= 1 or wall >= 30 or size >= 3:
        sys.exit("A target is missed: a read through the agent under 1 ms, the import under 30 ms and 3 MB.")


if __name__ == "__main__":
    main()

"""Measures PostgreSQL directly and through `hizo run` in turn, with and without TLS to the server. Exits 1 outside the limits."""

import argparse
import contextlib
import os
import re
import resource
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from psycopg import pq

from fixtures import PROGRAMS, Certificate, Postgres, Run, pipeline
from harness import Cluster, run

CONNECT_MS, QUERY_US, COPY_PERCENT, IDLE_MB = 2, 80, 90, 200


def connect(url):
    """Uses libpq's blocking calls, so that Python adds little."""
    connection = pq.PGconn.connect(url.encode())
    assert connection.status == pq.ConnStatus.OK, connection.error_message
    return connection


def query(connection):
    assert connection.exec_(b"SELECT 1").ntuples == 1


def in_turn(action, ways, rounds, calls=1):
    """Returns the seconds of each action(way) for both ways. The order changes each round, and round 0 only warms up."""
    times = [], []
    for number in range(rounds + 1):
        for side in (0, 1) if number % 2 else (1, 0):
            for _ in range(calls):
                start = time.perf_counter()
                action(ways[side])
                times[side].append(time.perf_counter() - start)
    return [each[calls:] for each in times]


def speed(urls, data):
    """Yields what was measured, both figures, the result, its limit, and whether the limit holds."""
    direct, broker = (median(t) * 1e3 for t in in_turn(lambda url: connect(url).finish(), urls, 200))
    more = broker - direct
    yield "connect", f"{direct:.1f} ms", f"{broker:.1f} ms", f"{more:+.1f} ms", f"+{CONNECT_MS} ms", more <= CONNECT_MS

    direct, broker = (median(t) * 1e6 for t in in_turn(query, [connect(url) for url in urls], 40, 250))
    more = broker - direct
    yield "`SELECT 1`", f"{direct:.0f} µs", f"{broker:.0f} µs", f"{more:+.0f} µs", f"+{QUERY_US} µs", more <= QUERY_US

    for name, commands in [
        ("COPY out", ["-c", r"\copy samples TO /dev/null"]),
        ("COPY in", ["-c", "CREATE TEMPORARY TABLE sink (LIKE samples)", "-c", rf"\copy sink FROM {data}"]),
    ]:
        times = in_turn(lambda url, commands=commands: run(PROGRAMS / "psql", "-X", *commands, url), urls, arguments.copies)
        direct, broker = (data.stat().st_size / 1e6 / median(t) for t in times)
        share = 100 * median(d / b for d, b in zip(*times, strict=True))  # in each round, because a machine's speed drifts
        yield name, f"{direct:.0f} MB/s", f"{broker:.0f} MB/s", f"{share:.0f} %", f"{COPY_PERCENT} %", share >= COPY_PERCENT


def memory(job):
    """The peak of the broker's resident memory. Each connection has carried 100 kB each way, so its buffers are in use."""

    def used(_):
        connection = connect(job["URL"])
        assert connection.exec_(b"SELECT '%s'" % (b"x" * 100_000)).ntuples == 1
        return connection

    with ThreadPoolExecutor(4) as threads:
        connections = list(threads.map(used, range(arguments.idle)))
    size = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{job.process.pid}/status").read_text())[1]) * 1024 / 1e6
    for connection in connections:
        query(connection)
        connection.finish()
    return f"{arguments.idle:,} idle connections", "", "", f"{size:.0f} MB", f"{IDLE_MB} MB", size <= IDLE_MB


def measure(stack):
    cluster = stack.enter_context(Cluster())
    postgres = stack.enter_context(Postgres(cluster, Certificate(cluster.dir), f"--max_connections={arguments.idle + 50}"))
    (role, password), data = postgres.account(), postgres.dir / "samples"
    columns = "id, random() AS x, random() AS y, now() AS at, md5(id::text) AS label"
    postgres.admin.execute(f"CREATE UNLOGGED TABLE samples AS SELECT {columns} FROM generate_series(1, {arguments.rows}) id")
    postgres.admin.execute(f"GRANT SELECT ON samples TO PUBLIC; COPY samples TO '{data}'")
    postgres.admin.execute("VACUUM FREEZE ANALYZE samples")
    for label, sslmode, options in ("plain", "disable", {"tls": "disable"}), ("TLS", "verify-full", {}):
        job = stack.enter_context(Run(pipeline(cluster, URL=postgres.upstream(role, **options))))
        for row in speed((postgres.url(role, password, sslmode), job["URL"]), data):
            yield label, *row
    yield label, *memory(job)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--rows", type=int, default=400_000, help="rows of a COPY, about 110 bytes each")
parser.add_argument("--copies", type=int, default=21, help="rounds of each COPY")
parser.add_argument("--idle", type=int, default=2000, help="idle connections")
arguments = parser.parse_args()
signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers are stopped then, too.
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

print(f"{os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f} at the start\n")
print("| to the server | what | direct | broker | result | limit | |\n|---|---|--:|--:|--:|--:|---|")
missed = False
with contextlib.ExitStack() as stack:
    for *cells, holds in measure(stack):
        print("|", " | ".join(cells), "| ok |" if holds else "| MISSED |", flush=True)
        missed |= not holds
sys.exit(missed)

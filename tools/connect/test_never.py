"""What must never be possible, one class for each line of docs/internals/testing.md. test_rotation.py has the last line."""

import ctypes
import gzip
import http.client
import json
import os
import resource
import shutil
import signal
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from fixtures import HOST, PROGRAMS, Certificate, Run, pipeline, user_at
from harness import BIN, PATIENCE, Process, run, until
from search import holds
from wire import Listener, relay


def request(url, method, target, headers=None):
    """Sends the target as it is, with the URL's path in place of {}. Returns status and body."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=PATIENCE)
    try:
        connection.request(method, target.format(parts.path), headers=headers or {})
        response = connection.getresponse()
        return response.status, gzip.decompress(response.read()) if response.getheader("Content-Encoding") else response.read()
    finally:
        connection.close()


def as_user(user, *argv, env=None, stdin=""):
    env = {"PATH": f"{PROGRAMS}:/usr/bin:/bin", "HOME": "/nonexistent"} | (env or {})
    who = {"user": user, "group": "nogroup", "extra_groups": []}
    return subprocess.run(argv, env=env, cwd="/", input=stdin, text=True, capture_output=True, timeout=PATIENCE, **who)


def login(job, public, user):
    """Returns an environment with a token file that belongs to this user."""
    env = job.direct()
    token = shutil.copy(env["HIZO_TOKEN_FILE"], public)
    shutil.chown(token, user)
    return {"HIZO_ADDRS": env["HIZO_ADDRS"], "HIZO_CACERT": f"{public}/ca.pem", "HIZO_TOKEN_FILE": token, "HOME": "/nonexistent"}


class TestTheValueReachesTheJob:
    @staticmethod
    def loot(job, canaries, folder, code, *flags):
        """Runs the demo's malicious package after this code. Returns where it found a canary."""
        env = job.direct() | {name: f"{folder}/{name}" for name in ("HOME", "TMPDIR", "LOOT")}
        for name in "HOME", "TMPDIR", "LOOT":
            (folder / name).mkdir()
        script = '"$0" -c "$1" 2>"$LOOT/output"', sys.executable, f"import leaky, os\n{code}\nleaky.leak()"
        run(BIN / "hizo", "run", *flags, "--", "sh", "-c", *script, env=env)
        return {file.name for file in (folder / "LOOT").iterdir() if holds(file.read_bytes(), *canaries)}

    def test_the_search_finds_a_value_that_was_given(self, cluster, broker, tmp_path):
        reference = f"hizo://ml/{broker.role}#password"
        flags = f"--env=VALUE={reference}", f"--secret-file=FILE={reference}"
        found = self.loot(cluster.job(f"VALUE={reference}"), broker.canaries, tmp_path, "", *flags)
        assert found == {"environment", "files", "memory", "output"}

    def test_in_environment_files_memory_or_output(self, broker, tmp_path):
        code = """import psycopg, urllib.request
rows = psycopg.connect(os.environ["DATABASE_URL"]).execute("TABLE pg_stat_activity").fetchall()
echo = urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/open/echo", b"").read()"""
        assert not self.loot(broker.job, broker.canaries, tmp_path, code)

    @pytest.mark.parametrize("encoding", ["identity", "gzip"])
    def test_in_an_echo(self, job, api, encoding):
        assert request(job["OPENAI_BASE_URL"], "GET", "{}/open/echo", {"Accept-Encoding": encoding})[0] == 502
        status, body = request(job["OPENAI_BASE_URL"], "POST", "{}/open/echo", {"Accept-Encoding": encoding})
        assert status == 200 and b"Authorization" in body and not holds(body, api.key)

    @pytest.mark.parametrize(
        "line",
        ["TRACE {}/open/x", "POST {}/keys", "DELETE {}/chat/completions", "GET {}/open/../keys", "GET {}/open/%2e%2e/keys"],
    )
    def test_by_a_request_that_is_not_allowed(self, job, api, line):
        before = len(api.requests)
        assert request(job["OPENAI_BASE_URL"], *line.split())[0] in (400, 403, 405)
        assert len(api.requests) == before

    @pytest.mark.parametrize("wish", [{"dbname": "postgres"}, {"replication": "database"}, {"options": "-c role=postgres"}])
    def test_in_an_error(self, job, wish):
        with pytest.raises(psycopg.OperationalError, match="FATAL"):
            user_at(job["DATABASE_URL"], **wish)

    def test_by_asking_the_cluster_to_inject_it(self, broker):
        with pytest.raises(AssertionError, match="cannot inject"):
            run(BIN / "hizo", "run", f"--env=VALUE=hizo://ml/{broker.role}#password", "--", "true", env=broker.job.direct())

    def test_in_a_crash_or_a_log(self, broker, cluster, postgres):
        with Run(broker.job, GOTRACEBACK="crash") as doomed, psycopg.connect(doomed["DATABASE_URL"]):
            resource.prlimit(doomed.process.pid, resource.RLIMIT_CORE, (1 << 20, 1 << 20))
            ctypes.CDLL(None).sigqueue(doomed.process.pid, signal.SIGILL, None)  # hizo would pass on a signal from kill(2)
            assert os.waitid(os.P_PID, doomed.process.pid, os.WEXITED | os.WNOWAIT).si_code != os.CLD_DUMPED
            doomed.process.stdin.close()
            assert "goroutine" in doomed.err.read_text()
            for log in doomed.err, postgres.log, *cluster.dir.glob("*/nodes/*/log"):
                assert not holds(log.read_bytes(), *broker.canaries), log
        assert not holds(cluster.hizo("--format json audit search --limit 1000").encode(), *broker.canaries)


class TestTheValueGoesElsewhere:
    def test_by_what_the_client_says(self, job, api, broker):
        url, before = job["OPENAI_BASE_URL"], len(api.requests)
        with Listener(lambda _: None) as thief:
            address = "{}:{}".format(*thief.address)
            for header in "Host", "X-Forwarded-Host":
                request(url, "GET", "{}/open/x", {header: address})
            for target in (
                f"http://{address}{{}}/open/x",
                f"https://{address}{{}}/open/x",
                f"{{}}//{address}/",
                f"{{}}@{address}/",
            ):
                request(url, "GET", target)
            request(url, "CONNECT", address, {"Authorization": f"Bearer {job['OPENAI_API_KEY']}"})
            assert request(url, "GET", f"{{}}/open/redirect?https://{address}/")[0] == 307
            assert thief.served() == 0
        assert not [headers for _, headers in api.requests[before:] if address in str(headers)]
        assert user_at(job["DATABASE_URL"], user="postgres") == broker.role

    def test_by_the_environment_of_the_broker(self, broker):
        with Listener(lambda _: None) as thief:
            env = broker.job.direct() | {"PGHOST": HOST, "PGPORT": str(thief.address[1]), "PGSSLMODE": "disable"}
            command = f'{PROGRAMS}/psql -XAtc "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()" "$DATABASE_URL"'
            assert run(BIN / "hizo", "run", "--", "sh", "-c", command, env=env) == "t"
            assert thief.served() == 0

    @pytest.mark.parametrize("kind", ["postgresql", "http"])
    def test_when_the_address_leads_to_another_server(self, kind, cluster, ca, postgres, api, broker):
        """To the broker, a change in DNS looks like this. The last server has a valid certificate, and shows what would leak."""
        sql, got = kind == "postgresql", bytearray()

        def impostor(connection):
            if sql:
                got.extend(connection.recv(8))
                connection.sendall(b"S" if certificate else b"N")
            with certificate.accept(connection) if certificate else connection as inner:
                got.extend(inner.recv(1 << 16))

        def connects():
            if not sql:
                return request(job["URL"], "GET", "{}/x")[0] == 200
            return subprocess.run([PROGRAMS / "psql", "-Xc", "", job["URL"]]).returncode == 0

        with Listener(relay((HOST, postgres.port) if sql else api.address, [])) as route:
            port = route.address[1]
            upstream = postgres.upstream(broker.role, port=port) if sql else api.upstream("/v1", "GET /x", port)
            with Run(pipeline(cluster, URL=upstream)) as job:
                assert connects()
                route.serve, folder = impostor, cluster.dir
                valid = Certificate(folder, ca)
                for certificate in None, Certificate(folder, Certificate(folder)), Certificate(folder, ca, "DNS:other"), valid:
                    before = route.served()
                    assert not connects() and route.served() > before
                    assert ((broker.role if sql else api.key).encode() in got) == (certificate is valid)


class TestSomebodyElseUsesTheSocket:
    def test_another_user_even_with_the_pass(self, broker, public):
        get = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1] + '/open/x')"
        for argv in [
            ("psql", "-Xc", "", broker["DATABASE_URL"]),
            ("psql", "-Xc", "", broker["DB_SOCKET_URL"]),
            ("python3", "-c", get, broker["OPENAI_BASE_URL"]),
        ]:
            assert [as_user(user, *argv).returncode == 0 for user in ("root", "nobody")] == [True, False], argv

    def test_a_user_that_the_agent_does_not_list(self, broker, public):
        listener = {"upstream": broker.database, "listen": str(public / "warehouse"), "users": ["nobody"]}
        command = {"argv": ["sh", "-c", "echo $DATABASE_URL; exec sleep infinity"]}
        (public / "agent.yaml").write_text(json.dumps({"pipeline": True, "connect": [listener], "command": command}))
        with Process(BIN / "hizo", "agent", "--config", public / "agent.yaml", env=broker.job.direct()) as agent:
            url = agent.until(lambda: agent.out.read_text().strip())
            assert [as_user(user, "psql", "-Xc", "", url).returncode == 0 for user in ("nobody", "bin")] == [True, False]

    def test_another_run_with_its_own_pass(self, broker):
        def status(key):
            return request(broker["OPENAI_BASE_URL"], "GET", "/open/x", {"Authorization": f"Bearer {key}"})[0]

        tcp = f"postgresql://any@{HOST}:{broker['DB_PORT']}/train"
        with Run(broker.job) as other:
            assert user_at(tcp, password=broker["DB_PASS"]) == broker.role
            for wrong in other["DB_PASS"], broker["DB_PASS"][:-1], "":
                with pytest.raises(psycopg.OperationalError, match="pass"):
                    user_at(tcp, password=wrong)
            assert [status(key) for key in (broker["OPENAI_API_KEY"], other["OPENAI_API_KEY"], "")] == [200, 401, 401]

    def test_the_pass_at_the_server(self, broker, postgres):
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            user_at(postgres.url(broker.role, broker["DB_PASS"]))

    def test_a_foreign_cancel_key(self, broker, postgres):
        def canceled(port, change=0):
            """Starts a query, and sends its key to this port."""
            postgres.admin.execute("SELECT pg_advisory_lock(1)")
            query = threads.submit(database.execute, "SELECT pg_advisory_xact_lock(1)")
            until(lambda: postgres.admin.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
            pid, key = struct.unpack_from("!II", streams[0].partition(b"K\0\0\0\x0c")[2])
            with socket.create_connection((HOST, port), PATIENCE) as connection:
                connection.sendall(struct.pack("!IIII", 16, 80877102, pid, key ^ change))
                connection.recv(1)  # The connection ends when the request has been handled.
            postgres.admin.execute("SELECT pg_advisory_unlock(1)")
            return isinstance(query.exception(), psycopg.errors.QueryCanceled)

        streams, own = [], int(broker["DB_PORT"])
        with Run(broker.job) as other, Listener(relay((HOST, own), streams)) as tap, ThreadPoolExecutor() as threads:
            url = f"postgresql://any:{broker['DB_PASS']}@{HOST}:{tap.address[1]}/train"
            with psycopg.connect(url, autocommit=True) as database:
                assert not canceled(other["DB_PORT"])
                assert not canceled(postgres.port)
                assert not canceled(own, change=1)
                assert canceled(own)


class TestTheJobLogsInAsTheBroker:
    PRY = Path(__file__).with_name("pry.py").read_text()

    def test_the_probe_gets_into_an_ordinary_process(self, public):
        script = 'exec 3> >(exec cat); exec python3 -c "$0" $!'
        ways = as_user("nobody", "bash", "-c", script, self.PRY).stdout.split()
        assert set(ways) >= {"mem", "environ", "fd", "ptrace"}  # Containers often forbid the other two.

    def test_from_the_process_of_the_broker(self, cluster, broker, public):
        env = {"HIZO_ADDRS": cluster.admin_env["HIZO_ADDRS"], "HIZO_CACERT": f"{public}/ca.pem"}
        secret_id, hizo = cluster.hizo(f"workload secret-id {broker.job.name}"), public / "hizo"
        script = """psql -XAtc 'SELECT current_user' "$DATABASE_URL"; cat /proc/$PPID/comm; python3 -c "$0" $PPID
            cat - /proc/[0-9]*/environ /proc/[0-9]*/cmdline >&2 || true; ! "$1" whoami"""
        start = f'{hizo} run --untrusted --login-workload {broker.job.name} --secret-id-file <(cat) -- sh -ec "$0" "$@"'
        done = as_user("nobody", "bash", "-c", start, script, self.PRY, hizo, env=env, stdin=secret_id)
        assert (done.returncode, done.stdout.split()) == (0, [broker.role, "hizo"]), done.stderr
        assert "DATABASE_URL=" in done.stderr and not holds(done.stderr.encode(), secret_id, *broker.canaries)

    @pytest.mark.parametrize("user", ["nobody", "root"])
    def test_from_a_token_file(self, broker, public, user):
        env = login(broker.job, public, user)
        done = as_user(user, public / "hizo", "run", "--untrusted", "--", "echo", "started", env=env)
        assert done.returncode and not done.stdout and ("root" if user == "root" else env["HIZO_TOKEN_FILE"]) in done.stderr

    def test_from_an_agent_with_a_user_of_its_own(self, broker, public):
        env, config, folder = login(broker.job, public, "daemon"), public / "agent.yaml", public / "warehouse"
        config.write_text(json.dumps({"connect": [{"upstream": broker.database, "listen": str(folder), "users": ["nobody"]}]}))
        shutil.chown(config, "daemon")
        argv = public / "hizo", "agent", "--untrusted", "--config", config
        psql = "psql", "-XAtc", "SELECT current_user", "-h", folder, "train"
        with Process(*argv, env=env, user="daemon", group="daemon", extra_groups=[], cwd="/") as agent:
            agent.until((folder / ".s.PGSQL.5432").exists)
            assert [as_user(user, *psql).stdout.strip() for user in ("nobody", "bin")] == [broker.role, ""]
            pried = as_user("nobody", "python3", "-c", self.PRY, str(agent.process.pid))
            assert (pried.returncode, pried.stdout) == (0, "")
            assert "permission denied" in as_user("nobody", public / "hizo", "whoami", env=env).stderr


class TestAPasswordThatTheJobSetsWorks:
    @staticmethod
    def attack(cluster, upstream):
        """Returns what `upstream check` has said before."""
        report = cluster.hizo(f"upstream check {upstream}")
        with Run(pipeline(cluster, URL=upstream)) as job, psycopg.connect(job["URL"]) as database:
            database.execute("ALTER ROLE current_user PASSWORD 'known'")
        return report

    def test_it_does_without_a_certificate_and_check_warns(self, cluster, postgres):
        role, password = postgres.account()
        report = self.attack(cluster, upstream := postgres.upstream(role))
        assert user_at(postgres.url(role, "known")) == role
        assert [line for line in report.splitlines() if "warning" in line and "password" in line], report
        with Run(pipeline(cluster, URL=upstream)) as job:
            with pytest.raises(psycopg.OperationalError, match="rejects the broker's login") as locked_out:
                user_at(job["URL"])
            assert not holds(f"{report} {locked_out.value} {job.err.read_text()}".encode(), password)

    def test_with_a_certificate(self, cluster, postgres):
        own = Certificate(cluster.dir, postgres.brokers_ca)
        role, _ = postgres.account("IN ROLE certified", client_cert=own.pem.read_text(), client_key=own.key.read_text())
        assert "warning" not in self.attack(cluster, postgres.upstream(role))
        for sslmode, rejection in ("verify-full", "valid client certificate"), ("disable", "rejects connection"):
            with pytest.raises(psycopg.OperationalError, match=rejection):
                user_at(postgres.url(role, "known", sslmode))

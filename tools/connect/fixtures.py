"""Certificates, PostgreSQL with TLS, and `hizo run` as a broker. The cluster comes from the Python package's harness."""

import contextlib
import secrets
import shlex
import shutil
import signal
import ssl
import subprocess
import tempfile
from pathlib import Path

import psycopg

from harness import BIN, Process, free_port, run, unique

HOST = "127.0.0.1"
PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent


def canary():
    return "canary" + secrets.token_hex(16)


def options(**values):
    return shlex.join(f"--option={name}={value}" for name, value in values.items())


class Certificate:
    """The files `pem` and `key`. Without an issuer, the certificate is a CA."""

    def __init__(self, folder, issuer=None, name=f"IP:{HOST}"):
        base = unique("certificate")
        self.pem, self.key = folder / f"{base}.pem", folder / f"{base}.key"
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={base}"
        if issuer:
            command += f" -CA {issuer.pem} -CAkey {issuer.key} -addext basicConstraints=CA:FALSE -addext subjectAltName={name}"
        run(*command.split(), "-out", self.pem, "-keyout", self.key)

    def accept(self, connection):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.pem, self.key)
        return context.wrap_socket(connection, server_side=True)


class Postgres(contextlib.ExitStack):
    """Jobs use the database train. Members of the role certified also need a client certificate of `brokers_ca`."""

    def __init__(self, cluster, ca, *settings):
        super().__init__()
        self.cluster, self.ca = cluster, ca
        with contextlib.ExitStack() as started:
            self.dir = Path(started.enter_context(tempfile.TemporaryDirectory(prefix="hizo-")))
            self._start(started, settings)
            self.admin = started.enter_context(self._superuser("train"))
            self.admin.execute("CREATE ROLE certified; GRANT ALL ON SCHEMA public TO PUBLIC")
            self.push(started.pop_all())

    def _start(self, started, settings):
        own, self.brokers_ca = Certificate(self.dir, self.ca), Certificate(self.dir)
        user = "postgres" if self.dir.owner() == "root" else None  # PostgreSQL refuses to run as root.
        if user:
            for path in self.dir, *self.dir.iterdir():
                shutil.chown(path, user)
        initdb = "-D data -U postgres --no-sync --locale C -E UTF8 --auth trust"
        subprocess.run([PROGRAMS / "initdb", *initdb.split()], user=user, cwd=self.dir, check=True, stdout=subprocess.DEVNULL)
        (self.dir / "data/pg_hba.conf").write_text(
            "local all postgres trust\n"
            "hostssl all +certified all scram-sha-256 clientcert=verify-ca\n"
            "host all +certified all reject\n"
            "host all all all scram-sha-256\n"
        )
        self.port = free_port()
        flags = f"-D data -F -h {HOST} -p {self.port} -k {self.dir} --log_line_prefix=%d:%u:%a:"
        flags += f" --ssl=on --ssl_cert_file={own.pem} --ssl_key_file={own.key} --ssl_ca_file={self.brokers_ca.pem}"
        server = Process(PROGRAMS / "postgres", *flags.split(), *settings, user=user, cwd=self.dir)
        started.callback(server.stop, signal.SIGQUIT)
        self.log = server.err
        server.until(lambda: "ready to accept" in self.log.read_text())
        with self._superuser("postgres") as admin:
            admin.execute("CREATE DATABASE train")

    def _superuser(self, database):
        return psycopg.connect(host=str(self.dir), port=self.port, user="postgres", dbname=database, autocommit=True)

    def account(self, attributes="", **fields):
        """Makes a role and the secret ml/ROLE. Returns role and password."""
        role, password = unique("role"), canary()
        self.admin.execute(f"CREATE ROLE {role} LOGIN PASSWORD '{password}' {attributes}")
        self.cluster.put(f"ml/{role}", username=role, password=password, **fields)
        return role, password

    def options(self, **other):
        tls = {} if "tls" in other else {"ca": f"@{self.ca.pem}"}
        return options(**{"host": HOST, "port": self.port} | tls | other)

    def upstream(self, role, **other):
        name = unique("ml/warehouse")
        self.cluster.hizo(f"upstream put {name} --kind postgresql --secret ml/{role} {self.options(database='train', **other)}")
        return name

    def url(self, role, password, sslmode="verify-full"):
        """Returns a URL that leads past the broker."""
        return f"postgresql://{role}:{password}@{HOST}:{self.port}/train?sslmode={sslmode}&sslrootcert={self.ca.pem}"


def user_at(url, **other):
    with psycopg.connect(url, **other) as database:
        return database.execute("SELECT current_user").fetchone()[0]


def pipeline(cluster, **variables):
    """Returns a job whose variables have the form VAULT/UPSTREAM#FIELD."""
    return cluster.job(*(f"{name}=hizo-connect://{reference}" for name, reference in variables.items()))


class Run(Process):
    """`hizo run` with a command that only waits. The test acts in its place: run[NAME] is a variable of the command."""

    def __init__(self, job, **env):
        self.job = job
        argv = BIN / "hizo", "run", "--", "sh", "-c", "env -0; echo started; exec cat"
        super().__init__(*argv, env=job.direct() | env, cwd=job.cluster.dir, stdin=subprocess.PIPE)
        self.until(lambda: self.out.read_text().endswith("started\n"))
        self._variables = dict(entry.split("=", 1) for entry in self.out.read_text().split("\0")[:-1])

    def __getitem__(self, name):
        return self._variables[name]

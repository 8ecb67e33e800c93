"""Real servers with accounts that the cluster rotates. No rotation has a grace time, so only consumers keep an old value."""

import contextlib
import functools
import hashlib
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

import psycopg
import redis

from harness import PACKAGE, PATIENCE, Process, free_port, unique, until

HOST = "127.0.0.1"


def sha256(password):
    return hashlib.sha256(password.encode()).hexdigest()


class Account:
    """A secret with a rotation."""

    def __init__(self, server, name, fields, target, **options):
        self.server, self.cluster, self.name, self.secret = server, server.cluster, name, f"ml/{name}"
        flags = f"--target {target} --option tls=disable " + " ".join(f"--option {k}={v}" for k, v in options.items())
        self.cluster.put(self.secret, **fields)
        self.cluster.hizo(f"rotation set {self.secret} --every 720h --grace 0s --wait-for-consumers --deadline 1h {flags}")

    def rotate(self):
        self.cluster.hizo(f"rotation run {self.secret}")

    def field(self, name):
        return self.cluster.hizo(f"secret get {self.secret} --field {name}")

    def login(self):
        return self.field("username"), self.field("password")

    def stage(self):
        return self.cluster.json(f"rotation status {self.secret}")["stage"]

    def until_retired(self):
        until(lambda: self.stage() == "idle", f"the old version of {self.secret} is retired")

    def consumers(self, flags=""):
        return self.cluster.json(f"secret consumers {self.secret} {flags}").get("consumers", [])


class Server(contextlib.ExitStack):
    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster

    @functools.cached_property
    def port(self):
        """Chosen as late as possible, because another process can take it until the server listens."""
        return free_port()

    def __enter__(self):
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="hizo-")))
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def _run(self, *argv, ready, stop=signal.SIGTERM, **popen):
        process = Process(*argv, cwd=self.dir, **popen)
        self.callback(process.stop, stop)
        process.until(lambda: ready in process.out.read_text() + process.err.read_text())
        return process

    def _administrator(self):
        """Stores the login of the user rotator in the cluster, and returns the password."""
        self._admin_secret, password = unique("ml/admin"), secrets.token_hex()
        self.cluster.put(self._admin_secret, username="rotator", password=password)
        return password


class Postgres(Server):
    """Jobs use the database train, and nobody else does. A rotation ends the sessions of the role that it retires."""

    def _start(self):
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        user = "postgres" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root.
        if user:
            shutil.chown(self.dir, user)
        initdb = "-D data -U postgres --no-sync --locale C -E UTF8 --auth-local trust --auth-host scram-sha-256"
        subprocess.run([programs / "initdb", *initdb.split()], user=user, cwd=self.dir, check=True, stdout=subprocess.DEVNULL)
        flags = f"-D data -F -h {HOST} -p {self.port} -k {self.dir} -c log_line_prefix=%d:%u:".split()
        self._log = self._run(programs / "postgres", *flags, user=user, ready="ready to accept", stop=signal.SIGQUIT).err
        self.admin = self.enter_context(self.superuser("postgres"))
        self.admin.execute(f"CREATE ROLE rotator LOGIN SUPERUSER PASSWORD '{self._administrator()}'")
        self.admin.execute("CREATE DATABASE train")
        self.url = f"postgresql://{HOST}:{self.port}/train"

    def superuser(self, database):
        return psycopg.connect(host=str(self.dir), port=self.port, user="postgres", dbname=database, autocommit=True)

    def account(self):
        name, password = unique("postgres"), secrets.token_hex()
        self.admin.execute(f"CREATE ROLE {name}_a LOGIN PASSWORD '{password}'; CREATE ROLE {name}_b LOGIN")
        options = {"admin": self._admin_secret, "roles": f"{name}_a,{name}_b", "disconnect": "yes"}
        fields = {"username": f"{name}_a", "password": password}
        return Account(self, name, fields, "postgresql", host=HOST, port=self.port, **options)

    def accepts(self, user, password):
        try:
            psycopg.connect(self.url, dbname="postgres", user=user, password=password).close()
        except psycopg.OperationalError as error:
            assert "password authentication failed" in str(error)
            return False
        return True

    def identity(self, user, _password):
        return user

    def sessions(self):
        """Returns the identity of each open connection."""
        return [user for (user,) in self.admin.execute("SELECT usename FROM pg_stat_activity WHERE datname = 'train'")]

    def complaints(self):
        """Returns the lines of the log about refused logins, ended sessions and failed queries of jobs."""
        lines = self._log.read_text().splitlines()
        return [line for line in lines if line.startswith("train:") and ("FATAL" in line or "ERROR" in line)]


def name_after_password(connection):
    """A redis_connect_func. Redis does not remember which password a connection has used, so the connection's name says it."""
    connection.client_name = sha256(connection.password)
    return connection.on_connect()


async def name_after_password_async(connection):
    await name_after_password(connection)


class Redis(Server):
    def _start(self):
        (self.dir / "users").write_text(f"user default off\nuser rotator on >{(password := self._administrator())} ~* +@all\n")
        flags = f"--bind {HOST} --port {self.port} --aclfile users".split()
        self._run("redis-server", *flags, "--save", "", ready="Ready to accept")
        self.url = f"redis://{HOST}:{self.port}"
        self.admin = self.enter_context(self._client("rotator", password))

    def _client(self, user, password):
        return redis.Redis.from_url(self.url, username=user, password=password, socket_timeout=PATIENCE)

    def account(self):
        name, password = unique("redis"), secrets.token_hex()
        self.admin.execute_command("ACL SETUSER", name, "on", f">{password}", "~*", "&*", "+@all")
        fields = {"username": name, "password": password}
        return Account(self, name, fields, "redis", host=HOST, port=self.port, admin=self._admin_secret)

    def accepts(self, user, password):
        with contextlib.suppress(redis.AuthenticationError), self._client(user, password) as client:
            return client.ping()
        return False

    def identity(self, _user, password):
        return sha256(password)

    def sessions(self):
        """Returns the identity of each open connection that name_after_password has named."""
        return [client["name"] for client in self.admin.client_list() if len(client["name"]) == len(sha256(""))]


class S3(Server):
    """versitygw: an IAM server, and a gateway that asks it about keys."""

    program = PACKAGE.parents[1] / "build/tools/versitygw"

    def _start(self):
        import boto3

        root, iam_port = secrets.token_hex(), free_port()
        self.url, self._iam_url = f"http://{HOST}:{self.port}", f"http://{HOST}:{iam_port}"
        for name in ("iam", "meta", "data"):
            (self.dir / name).mkdir()
        for port, flags in [
            (iam_port, f"iam --dir {self.dir}/iam --private-ports {self.dir}/socket"),
            (
                self.port,
                f"--iam-standalone-endpoint {self.dir}/socket posix --sidecar {self.dir}/meta {self.dir}/data",
            ),
        ]:
            argv = self.program, "--access", "root", "--secret", root, "--port", f"{HOST}:{port}", *flags.split()
            self.enter_context(Process(*argv)).until(lambda port=port: _listens(port))
        self._iam = boto3.Session("root", root, region_name="us-east-1").client("iam", endpoint_url=self._iam_url)

    def account(self):
        name = unique("bucket")
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:*", "iam:*"], "Resource": "*"}]}
        self._iam.create_user(UserName=name)
        self._iam.put_user_policy(UserName=name, PolicyName="all", PolicyDocument=json.dumps(policy))
        key = self._iam.create_access_key(UserName=name)["AccessKey"]
        fields = {"access_key_id": key["AccessKeyId"], "secret_access_key": key["SecretAccessKey"]}
        return Account(self, name, fields, "s3", iam=self._iam_url, endpoint=self.url)


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0

"""Corporate proxies: each kind of outgoing connection uses the right one, and jobs reach their listeners directly.

Only the proxy can resolve the names that end in .test, as in a network without outside DNS.
"""

import base64
import contextlib
import json
import os
import re
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from fixtures import HOST, Certificate, Postgres, Run, options, pipeline
from harness import BIN, PACKAGE, PATIENCE, Cluster, Process, run, unique, until
from wire import API, Listener, relay

LOGIN = b"Proxy-Authorization: Basic " + base64.b64encode(b"al:p@ss")


class Proxy(Listener):
    """Demands a password. It connects HOST.test:PORT to that port of this machine, and responds with 502 to the port 1."""

    def __init__(self):
        super().__init__(self._tunnel)
        self.url, self.heads = f"http://al:p%40ss@{HOST}:{self.address[1]}", []

    def _tunnel(self, client):
        head = b""
        while not head.endswith(b"\r\n\r\n") and (byte := client.recv(1)):
            head += byte
        if LOGIN not in head:
            client.sendall(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
            return
        self.heads.append(head.decode())
        if (target := re.match(rb"CONNECT \S+\.test:(\d+)", head)) and target[1] != b"1":
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            relay((HOST, int(target[1])), [])(client)
        else:
            client.sendall(b"HTTP/1.1 502 No\r\nContent-Length: 0\r\n\r\n")

    def saw(self, host):
        return any(re.match(rf"\w+ (http://)?{re.escape(host)}\b", head) for head in self.heads)


@pytest.fixture(scope="module")
def proxies():
    with Proxy() as https, Proxy() as http, Proxy() as other:
        yield {"HTTPS_PROXY": https, "HTTP_PROXY": http, "ALL_PROXY": other}


@pytest.fixture(scope="module")
def env(proxies):
    env = {name: proxy.url for name, proxy in proxies.items()} | {"NO_PROXY": "excluded.test"}
    return env | {name.lower(): "" for name in env}


@pytest.fixture(scope="module")
def site(env):
    """A cluster whose nodes and commands have the proxies."""
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            for name, value in env.items():
                patch.setenv(name, value)
            site = stack.enter_context(Cluster())
        site.admin_env |= env
        login = {"username": "cn=a", "password": "p" * 32}
        site.put("ml/admin", **login, key="k" * 32, access_key_id="A" * 20, secret_access_key="s" * 40)
        (site.dir / "aws").write_text("[default]\naws_access_key_id=a\naws_secret_access_key=b\n")
        (site.dir / "aws").chmod(0o600)
        yield site


def rotation(target, flags):
    return f"rotation set $SECRET --target {target} --every 24h {flags} --option admin=ml/admin; hizo rotation test $SECRET"


def upstream(kind, flags):
    return f"upstream put $SECRET --kind {kind} --secret $SECRET {flags}; hizo upstream check $SECRET"


SERVER, URL = "--option host=$HOST --option port=1", "--option url=https://$HOST:1"
KINDS = {
    "HTTPS_PROXY": {
        "cluster": "--addrs $HOST:1 --timeout 1s whoami",
        "job": "--addrs $HOST:1 --timeout 1s run --env A=hizo://ml/admin#key -- true",
        "issuer": "auth issuer put a --url https://$HOST:1; until hizo status | grep 'be fetched'; do sleep 0.1; done",
        "sso": "auth sso put --url https://$HOST:1 --client-id a",
        "vault": "secret import --from vault ml/imported secret/a",
        "github": "run --github --env A=hizo://ml/admin#key --timeout 1s -- true",
        "upstream": upstream("http", f"{URL} --option allow=openai"),
        "webhook": rotation("webhook", URL),
        "http-key": rotation("http-key", f"{URL} --option description=jupyterhub"),
        "iam": rotation("s3", "--option iam=https://$HOST:1 --option endpoint=https://$HOST:1 --option username=a"),
        "rabbitmq": rotation("rabbitmq", f"{SERVER} --option accounts=a,b"),
        "sink-s3": f"audit sink test a --kind s3 {URL} --option bucket=audit --credential-file aws",
    }
    | {f"sink-{kind}": f"audit sink test a --kind {kind} {URL}" for kind in ("https", "elastic", "loki", "otlp")},
    "ALL_PROXY": {kind: rotation(kind, SERVER) for kind in ("mariadb", "redis", "ldap")}
    | {"postgresql": rotation("postgresql", f"{SERVER} --option mode=single")}
    | {"relp": "audit sink test a --kind relp --option url=tls://$HOST:1"}
    | {"upstream-db": upstream("postgresql", f"{SERVER} --option database=a")},
    # Without TLS, the proxy would see the credential.
    None: {
        "redis-plain": rotation("redis", f"{SERVER} --option tls=disable"),
        "rabbitmq-plain": rotation("rabbitmq", f"{SERVER} --option tls=disable --option accounts=a,b"),
        "upstream-plain": upstream("http", "--option url=http://$HOST:1 --option tls=disable --option allow=openai"),
        "vault-plain": "secret import --from vault ml/imported secret/a",
        # A proxy would turn a reset into a clean close, which is the acknowledgment.
        "syslog": "audit sink test a --kind syslog --option url=tls://$HOST:1",
        "excluded": f"audit sink test a --kind https {URL}",
    },
}


@pytest.mark.parametrize(("variable", "kind"), [(variable, kind) for variable, kinds in KINDS.items() for kind in kinds])
def test_kind_of_connection(site, proxies, variable, kind):
    """tools/importrule checks that no other code opens connections."""
    host, secret = f"{kind}.test", unique("ml/secret")
    site.put(secret, username="cn=b", password="q" * 32)
    address = f"{'https' if variable else 'http'}://{host}:1"
    env = {"HOST": host, "SECRET": secret, "VAULT_ADDR": address, "VAULT_TOKEN": "a", "PATH": f"{BIN}:{os.environ['PATH']}"}
    if kind == "github":
        env |= {"ACTIONS_ID_TOKEN_REQUEST_URL": address, "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "a"}
    output = run("sh", "-c", f"exec 2>&1; hizo {KINDS[variable][kind]}; true", env=site.admin_env | env, cwd=site.dir)
    assert [name for name, proxy in proxies.items() if proxy.saw(host)] == ([variable] if variable else []), output
    assert (f"the proxy in {variable} failed: status 502" if variable else f"lookup {host}") in output
    assert "p%40ss" not in output


def test_backups_and_traces(proxies, env, monkeypatch):
    """Neither sends a credential, so they may use a proxy without TLS."""
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    with Cluster() as cluster:
        (cluster.dir / "aws").write_text("[default]\naws_access_key_id=a\naws_secret_access_key=b\n")
        (cluster.dir / "aws").chmod(0o600)
        s3 = {"endpoint": "http://backup.test:1", "region": "a", "bucket": "hizo", "credentials_file": str(cluster.dir / "aws")}
        traces = {"endpoint": "traces.test:1", "plaintext": True, "sample": 1}
        for config in cluster.dir.glob("hizo-dev/nodes/*/config.yaml"):
            config.write_text(re.sub(r"backup:\n.*", "backup: " + json.dumps({"s3": s3}), config.read_text()))
        cluster.reconfigure("observe: {}", "observe: " + json.dumps({"traces": traces}))
        with Process(BIN / "hizo", "backup", "create", env=cluster.admin_env):
            until(lambda: proxies["HTTP_PROXY"].saw("backup.test") and proxies["HTTP_PROXY"].saw("traces.test"))


def test_clients_reach_the_cluster(site, proxies):
    job = site.job("ml/admin")
    python = sys.executable, "-c", "import hizo; print(hizo.get('ml/admin#key').reveal())"
    commands = [
        (BIN / "hizo", "run", "--", "printenv", "key"),
        (BIN / "hizo", "run", "--watch", "--", "printenv", "key"),
        python,
    ]
    env = job.direct() | {"PYTHONPATH": str(PACKAGE / "src")}
    for argv in commands:
        host = unique("node") + ".test"
        assert run(*argv, env=env | {"HIZO_ADDRS": re.sub(r"[^,]+:", f"{host}:", env["HIZO_ADDRS"])}) == "k" * 32
        assert proxies["HTTPS_PROXY"].saw(host)


@pytest.mark.parametrize(
    "no_proxy",
    ["*", "a.test", ".a.test", "*.a.test", "x, A.test:1", "a.test:2", "192.0.2.0/24", "192.0.2.1:1", "2001:db8::/32", "test"],
)
def test_python_and_go_agree_on_no_proxy(site, proxies, monkeypatch, no_proxy):
    monkeypatch.syspath_prepend(PACKAGE / "src")
    from hizo._proxy import is_direct

    addresses, proxy = ["a.test:1", "b.a.test:1", "ba.test:1", "192.0.2.1:1", "[2001:db8::1]:1"], proxies["HTTPS_PROXY"]
    for name, value in (site.admin_env | {"NO_PROXY": no_proxy, "HIZO_ADDRS": ",".join(addresses)}).items():
        monkeypatch.setenv(name, value)
    proxy.heads.clear()
    run("sh", "-c", f"{BIN}/hizo --timeout 2s status; true")
    assert {head.split()[1] for head in proxy.heads} == {address for address in addresses if not is_direct(address)}


def test_upstreams_work_through_tunnels(site, proxies):
    ca = Certificate(site.dir)
    with API(site, ca, Certificate(site.dir, ca)) as api, Postgres(site, ca) as postgres:
        role, _ = postgres.account()
        flags = options(url=f"https://api.test:{api.address[1]}", allow="GET /**", ca=f"@{ca.pem}", server_name=HOST)
        site.hizo(f"upstream put ml/api --kind http --secret {api.secret} {flags}")
        database = postgres.upstream(role, host="db.test", server_name=HOST)
        with Run(pipeline(site, API="ml/api", DB=database)) as job:
            assert run("curl", "-s", "--noproxy", "*", job["API"] + "/a") == "hello"
            with psycopg.connect(job["DB"]) as session, ThreadPoolExecutor() as threads:
                query = threads.submit(session.execute, f"SELECT pg_sleep({PATIENCE})")
                until(lambda: postgres.admin.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'").rowcount)
                session.cancel_safe()
                assert isinstance(query.exception(), psycopg.errors.QueryCanceled)
        site.hizo(f"rotation set ml/{role} --target postgresql --every 24h {postgres.options(host='db.test', server_name=HOST)}")
        site.hizo(f"rotation test ml/{role}")
    assert proxies["HTTPS_PROXY"].saw("api.test")


def test_ssrf_checks_hold(site, proxies):
    for command in "audit sink test a --kind https --option url=", "auth sso put --client-id a --url ":
        output = run("sh", "-c", f"{BIN}/hizo {command}https://169.254.169.254 2>&1; true", env=site.admin_env)
        assert re.search("metadata service|this machine or this link", output)
    assert not proxies["HTTPS_PROXY"].saw("169.254.169.254")


def test_jobs_reach_their_listeners_directly(cluster, api, proxies, tmp_path):
    """With http_proxy, curl 7.88 and requests 2.34 send the pass to the proxy in the URL (Infisical/agent-vault#315)."""
    upstream, proxy = api.upstream("/v1", "GET /**"), proxies["HTTP_PROXY"]
    python = shlex.join([sys.executable, "-c", "import requests, sys; print(requests.get(sys.argv[1]).text)"])
    script = f'curl -s "$URL/a"; {python} "$URL/a"; echo "$no_proxy $NO_PROXY"'
    env = {"http_proxy": proxy.url, "no_proxy": "", "NO_PROXY": "corp.example"}
    job, expected = pipeline(cluster, URL=upstream), "hellohello\ncorp.example,{0} corp.example,{0}".format
    assert run(BIN / "hizo", "run", "--", "sh", "-c", script, env=job.direct() | env) == expected(HOST)
    (tmp_path / "agent").write_text(json.dumps({"pipeline": True, "command": {"argv": ["sh", "-c", script]}}))
    assert run(BIN / "hizo", "agent", "--config", tmp_path / "agent", env=job.direct() | env) == expected(HOST)
    with job.agent(connect=[{"upstream": upstream, "listen": "127.0.0.2:0", "env_file": str(tmp_path / "env")}]):
        until((tmp_path / "env").exists)
        assert run("sh", "-c", f". {tmp_path}/env; {script}", env=env) == expected("127.0.0.2")
    assert not proxy.saw("127.0.0")

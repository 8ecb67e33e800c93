"""A job that logs in by itself, and waits for a busy node."""

import contextlib
import json
import os
import select
import socket
import threading
import time
import traceback
import uuid
from base64 import urlsafe_b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

import hizo
from harness import unique, until
from hizo._http import _Connection

NOTICE = b"\x14\x03\x03\x00\x01\x01"


def b64(data):
    return urlsafe_b64encode(data).rstrip(b"=").decode()


@pytest.fixture
def platform(cluster, job, use, tmp_path):
    """platform(flags) makes an issuer for the job, and returns a function that writes a new JWT."""

    def platform(flags=""):
        name, key, file = unique("issuer"), Ed25519PrivateKey.generate(), tmp_path / "jwt"
        url, keys = f"https://{name}.example", tmp_path / "keys"
        public = {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": b64(key.public_key().public_bytes_raw())}
        keys.write_text(json.dumps({"keys": [public]}))
        cluster.hizo(f"auth issuer put {name} --url {url} --keys {keys} --algorithm EdDSA --audience hizo:test {flags}")
        cluster.hizo(f"auth binding put ml/{name} --issuer {name} --workload {job.name} --match sub=job --max-ttl 3h")

        def sign(subject="job"):
            now = int(time.time())
            claims = {"iss": url, "aud": "hizo:test", "sub": subject, "iat": now, "exp": now + 600, "jti": unique("id")}
            signed = ".".join(b64(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "k"}, claims))
            file.write_text(f"{signed}.{b64(key.sign(signed.encode()))}\n")
            return file.read_text().strip()

        sign()
        use({name: cluster.admin_env[name] for name in ("HIZO_ADDRS", "HIZO_CACERT")} | {"HIZO_WORKLOAD_TOKEN_FILE": str(file)})
        return sign

    return platform


class Wire:
    """Records the attempts, and the methods that succeed. It can lose the next successful response."""

    def __init__(self, monkeypatch):
        self.attempts, self.served, self.lose = [], [], False
        request, getresponse = _Connection.request, _Connection.getresponse

        def send(connection, method, path, body, headers):
            connection.called = path.rpartition("/")[2]
            self.attempts.append((body, headers))
            request(connection, method, path, body, headers)

        def receive(connection):
            response = getresponse(connection)
            if response.status == 200:
                self.served.append(connection.called)
                if self.lose:
                    self.lose = False
                    response.close()
                    raise ConnectionResetError
            return response

        monkeypatch.setattr(_Connection, "request", send)
        monkeypatch.setattr(_Connection, "getresponse", receive)


@pytest.fixture
def wire(monkeypatch):
    return Wire(monkeypatch)


def workload():
    return hizo.default_client()._transport()._cluster


def password(secret, client=hizo):
    return client.get(f"{secret}#password").reveal()


def test_an_injection_is_one_call_without_a_token(platform, secret, wire):
    platform()
    assert password(secret) == hizo.fields(secret)["password"].reveal() == "one"
    assert wire.served == ["Start", "Start"]
    assert workload()._login is None
    assert hizo.available() == {secret: 1}
    assert password(secret) == "one"
    assert wire.served[2:] == ["LoginToken", "ListInjectable", "Inject"]


def test_a_named_token_file_wins(platform, job, secret, wire):
    platform()
    with hizo.Client(token_file=job.direct()["HIZO_TOKEN_FILE"]) as client:
        assert password(secret, client) == "one"
    assert wire.served == ["Inject"]


def test_threads_and_children_share_a_one_time_login(platform, secret, wire):
    platform("--once")
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(password, [secret] * 4)) == ["one"] * 4
    assert wire.served == ["Start", "Inject", "Inject", "Inject"]
    with workload()._lock():
        if not (child := os.fork()):
            try:
                os._exit(password(secret) != "one" or workload()._lock().locked())
            finally:
                os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    with hizo.Client() as other, pytest.raises(hizo.Denied, match="used before"):
        password(secret, other)


def test_a_lost_response_does_not_waste_a_one_time_jwt(platform, secret, wire):
    platform("--once")
    wire.lose = True
    assert password(secret) == "one"
    assert wire.served == ["Start", "Start"]
    ((_, request_id),) = {(body, headers["Hizo-Request-Id"]) for body, headers in wire.attempts}
    assert uuid.UUID(request_id).version == 7
    times = [int(headers["Hizo-Attempt"]) for _, headers in wire.attempts]
    assert times == sorted(set(times)) and abs(times[0] / 1e6 - time.time()) < 120
    assert hizo.available() == {secret: 1}


def test_the_token_is_renewed_and_then_replaced(platform, secret, wire):
    sign = platform("--once")
    hizo.available()
    first = workload()._login
    workload()._login = first._replace(refresh_at=0, expires=first.expires - 1)
    hizo.available()
    assert wire.served[2:] == ["Renew", "ListInjectable"]

    workload()._login = at_maximum = first._replace(refresh_at=0, max_expires=first.expires)
    assert password(secret) == "one"  # the JWT is used up, but the token is still valid
    assert workload()._login.token is first.token
    sign()
    workload()._login = at_maximum
    assert password(secret) == "one"
    assert wire.served[-2:] == ["LoginToken", "Inject"]

    sign()
    workload().call("AuthService/Logout", {})
    assert password(secret) == "one"


def test_a_workload_follows(platform, cluster, secret):
    platform("--once")
    with hizo.follow(f"{secret}#password") as follower:
        cluster.put(secret, password="two")
        until(lambda: follower() == "two")


def test_local_variables_in_a_traceback_have_no_credential(platform, secret):
    def report(call, kind):
        with pytest.raises(kind) as caught:
            call()
        error = traceback.TracebackException(caught.type, caught.value, caught.tb.tb_next, capture_locals=True)
        return "".join(error.format())

    sign = platform("--once")
    jwt = sign("other")
    assert jwt not in report(lambda: password(secret), hizo.Denied) + report(hizo.available, hizo.Denied)
    assert jwt not in report(lambda: hizo.Client(addrs="127.0.0.1:1", timeout=0.01).fields(secret), hizo.Unavailable)
    sign()
    password(secret)
    assert workload()._token().reveal() not in report(lambda: hizo.fields("ml/other"), hizo.Denied)


@pytest.mark.usefixtures("long_attempts")
def test_a_rate_limited_start_waits_on_its_connection(platform, secret, monkeypatch):
    platform()
    password(secret)  # finds the leader
    monkeypatch.setattr("hizo._http.DEFAULT_TIMEOUT", 1)
    info = {"reason": "RATE_LIMITED", "metadata": {"retry_after_ms": "600"}}
    request, error_from, connections = _Connection.request, workload().error_from, []

    def send(connection, method, path, body, headers):
        connections.append(connection)
        request(connection, method, path, b"{}" if len(connections) <= 3 else body, headers)  # the node rejects {}

    monkeypatch.setattr(_Connection, "request", send)
    monkeypatch.setattr(workload(), "error_from", lambda a, _, __, c: error_from(a, 429, {"details": [{"debug": info}]}, c))
    began = time.monotonic()
    assert password(secret) == "one"
    assert time.monotonic() - began > 1.8
    assert len(set(connections)) == 1


@contextlib.contextmanager
def busy_node(target, notices):
    """Yields a proxy's address, and the ClientHellos that it got. After its notices, it is silent if target is None."""
    hellos = []

    def serve(listener):
        while True:
            try:
                client = listener.accept()[0]
            except OSError:
                return
            with client, contextlib.suppress(OSError):
                client.sendall(NOTICE)  # so early that it is there when the client first reads
                hellos.append(client.recv(1 << 16))
                for _ in range(notices):
                    client.sendall(NOTICE + NOTICE[:2])
                    time.sleep(0.25)
                    client.sendall(NOTICE[2:])
                if not target:
                    client.recv(1)
                    continue
                host, _, port = target.rpartition(":")
                with socket.create_connection((host, int(port))) as node:
                    node.sendall(hellos[-1])
                    while data := (source := select.select([client, node], [], [])[0][0]).recv(1 << 16):
                        (node if source is client else client).sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", hellos
        listener.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def leader(platform, secret, monkeypatch):
    platform()
    password(secret)
    monkeypatch.setattr("hizo._cluster._CONNECT_TIMEOUT", 1)
    return workload().address()


def test_time_in_the_queue_does_not_count(leader, secret, monkeypatch):
    monkeypatch.setattr("hizo._http.DEFAULT_TIMEOUT", 2)
    with busy_node(leader, 12) as (address, hellos), hizo.Client(addrs=address) as client:
        assert password(secret, client) == "one"
        assert len(hellos) == 1 and b"hizo-job" in hellos[0]


@pytest.mark.parametrize("timeout", [None, 1.5])
def test_the_wait_in_the_queue_has_a_limit(leader, secret, monkeypatch, timeout):
    monkeypatch.setattr("hizo._http.QUEUE_TIMEOUT", 600 if timeout else 1.5)
    with busy_node(leader, 40) as (address, hellos), pytest.raises(hizo.Unavailable, match="still in its queue"):
        password(secret, hizo.Client(addrs=address, timeout=timeout))
    assert len(hellos) == 1


def test_a_node_that_falls_silent_is_left(leader, secret):
    with busy_node(None, 2) as (address, hellos), hizo.Client(addrs=[address, leader]) as client:
        assert password(secret, client) == "one"
        assert len(hellos) == 1

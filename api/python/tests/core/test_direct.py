"""What the package has to do by itself when there is no agent."""

import json
import shutil
import socket
import ssl
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import hizo
from harness import BIN, run, until
from hizo._cluster import Cluster


def test_a_person_follows_while_the_leader_dies(cluster, secret, job, use):
    cluster.hizo(f"pipeline allow {job.pipeline} user/admin")
    use(cluster.admin_env | {"HIZO_PIPELINE": job.pipeline})
    password = hizo.follow(f"{secret}#password")
    cluster.kill_leader()
    try:
        assert hizo.get(f"{secret}#password").reveal() == "one"
        cluster.put(secret, password="two")
        until(lambda: [consumer["version"] for consumer in cluster.json(f"secret consumers {secret}")["consumers"]] == [2])
        assert password() == "two"
    finally:
        cluster.revive()


def test_any_one_address_is_enough(secret, job, use):
    use(login := job.direct())
    for address in login["HIZO_ADDRS"].split(","):
        with hizo.Client(addrs=address) as client:
            assert client.get(f"{secret}#password").reveal() == "one"


def test_heartbeats_renew_the_login(secret, job, use, monkeypatch):
    monkeypatch.setattr("hizo._tracker._HEARTBEAT", 0.3)
    use(login := job.direct())
    with hizo.follow(secret):
        shutil.move(job.direct("--ttl 5m")["HIZO_TOKEN_FILE"], login["HIZO_TOKEN_FILE"])
        until(lambda: int(json.loads(run(BIN / "hizo", "whoami", "--format", "json"))["expires_unix"]) > time.time() + 600)
    run(BIN / "hizo", "logout")
    with pytest.raises(hizo.Denied, match="hizo login"):
        hizo.get(f"{secret}#password")


@pytest.mark.usefixtures("long_attempts")
def test_a_node_of_another_ca_gets_nothing(cluster, use, tmp_path):
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=other -keyout key -out ca.pem"
    run(*command.split(), cwd=tmp_path)
    use(cluster.admin_env)
    with pytest.raises(hizo.Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        hizo.Client(cacert=tmp_path / "ca.pem", timeout=1).available()


@pytest.mark.usefixtures("long_attempts")
def test_a_common_name_does_not_make_a_node(cluster, use, tmp_path):
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=cluster.hizo.internal -keyout key -out ca.pem"
    run(*command.split(), cwd=tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "ca.pem", tmp_path / "key")
    use(cluster.admin_env)
    with tls.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as server, ThreadPoolExecutor() as threads:
        threads.submit(lambda: server.accept()[0].close())
        with pytest.raises(hizo.Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            hizo.Client(addrs=f"127.0.0.1:{server.getsockname()[1]}", cacert=tmp_path / "ca.pem", timeout=0.001).available()


@pytest.mark.parametrize("call", [hizo.fields, hizo.follow])
def test_local_variables_in_a_traceback_have_no_token(cluster, use, call):
    use(cluster.admin_env | {"HIZO_ADDRS": "127.0.0.1:1"})
    hizo.configure(timeout=0.01)
    with pytest.raises(hizo.Unavailable) as caught:
        call("ml/db")
    report = "".join(traceback.TracebackException.from_exception(caught.value, capture_locals=True).format())
    assert Path(cluster.admin_env["HIZO_TOKEN_FILE"]).read_text().strip() not in report


def test_exchanged_values_do_not_decrypt(secret, job, use, monkeypatch):
    call = Cluster.call

    def exchange(self, method, body):
        body["refs"][0]["field"] = "password"
        return call(self, method, body)

    monkeypatch.setattr(Cluster, "call", exchange)
    use(job.direct())
    with pytest.raises(hizo.Error, match="does not contain the requested value"):
        hizo.get(f"{secret}#username")

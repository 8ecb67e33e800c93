"""Servers that are slow, and DNS that fails."""

import multiprocessing
import shutil
import socket
import ssl
import threading
import types

import pytest

import hizo
from harness import until
from hizo import _cluster, _proxy


def test_a_slow_agent_is_not_reported_as_missing(tmp_path_factory, use):
    path = str(tmp_path_factory.mktemp("agent") / "s")
    use({"HIZO_AGENT": path})
    with socket.socket(socket.AF_UNIX) as agent, hizo.Client(timeout=0.01) as client:
        with pytest.raises(hizo.Unavailable, match="start `hizo agent`"):
            client.available()
        agent.bind(path)
        agent.listen()
        with pytest.raises(hizo.Unavailable, match=r"did not respond in time.*\(TIMEOUT\)"):
            client.available()


def test_each_slow_handshake_gets_more_time(job, use, monkeypatch):
    monkeypatch.setattr(_cluster, "_CONNECT_TIMEOUT", 1)
    handshake, limits = _cluster.TLSSocket.handshake, []

    def slow(self, timeout, call):
        limits.append(timeout)
        if timeout < 4:
            raise TimeoutError
        handshake(self, timeout, call)

    monkeypatch.setattr(_cluster.TLSSocket, "handshake", slow)
    use(job.direct())
    assert hizo.available()
    assert limits[:3] == [1, 2, 4]


def test_a_slow_proxy_gets_more_time(monkeypatch):
    monkeypatch.setattr(_cluster, "_CONNECT_TIMEOUT", 0.01)
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", lambda *_: None)
    connect, limits = _proxy.connect, []

    def record(address, configured, timeout):
        limits.append(timeout)
        if len(limits) == 3:
            raise hizo.Invalid("INVALID", "enough", "")
        return connect(address, configured, timeout)

    monkeypatch.setattr(_proxy, "connect", record)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("https_proxy", f"127.0.0.1:{silent.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "other.test")
        with pytest.raises(hizo.Invalid, match="enough"):
            _cluster.Cluster(["a.test:1"], "", "", "", None).call("AuthService/WhoAmI", {})
    assert limits == [0.01, 0.02, 0.04]


def test_a_running_client_outlasts_an_unreadable_ca_file(job, use, tmp_path):
    env = job.direct()
    use(env | {"HIZO_CACERT": str(shutil.copy(env["HIZO_CACERT"], tmp_path / "ca"))})
    with hizo.Client() as client:
        assert client.available()
        client._transport().close()
        (tmp_path / "ca").unlink()
        assert client.available()


@pytest.mark.parametrize("first", ["paused", "follower"])
def test_every_ip_address_of_a_name_is_tried(cluster, job, use, monkeypatch, first):
    """All nodes share a name, and the name in redirects can't be resolved."""
    env = job.direct()
    leader = _cluster.Cluster(env["HIZO_ADDRS"].split(","), env["HIZO_CACERT"], env["HIZO_TOKEN_FILE"], "", None)
    leader.call("SecretService/ListInjectable", {})
    leader.close()
    follower = next(address for address in env["HIZO_ADDRS"].split(",") if address != leader.address())
    connect, resolve, error_from = socket.create_connection, socket.getaddrinfo, _cluster.Cluster.error_from

    def lookup(host, *args):
        if host == "leader.test":
            raise socket.gaierror(socket.EAI_AGAIN, "DNS is down")
        return [info for ip in (nodes if host == "all.test" else [host]) for info in resolve(ip, *args)]

    def redirect(self, address, status, payload, call):
        payload["details"][0]["debug"].setdefault("metadata", {})["leader_addr"] = "leader.test:1"
        return error_from(self, address, status, payload, call)

    with socket.create_server(("127.0.0.1", 0)) as paused:
        nodes = {"127.0.0.2": paused.getsockname() if first == "paused" else _proxy._split(follower)}
        nodes["127.0.0.3"] = _proxy._split(leader.address())
        use(env | {"HIZO_ADDRS": "all.test:1", "no_proxy": "*"})
        monkeypatch.setattr(socket, "getaddrinfo", lookup)
        monkeypatch.setattr(socket, "create_connection", lambda peer, timeout: connect(nodes[peer[0]], timeout))
        monkeypatch.setattr(_cluster.Cluster, "error_from", redirect)
        monkeypatch.setattr(_cluster, "_CONNECT_TIMEOUT", 0.1)
        monkeypatch.setattr(_proxy, "_failed", [], raising=False)
        assert hizo.available()


@pytest.fixture
def dns(monkeypatch):
    """A resolver for the names in `ips`. While `working` is clear, lookups hang."""
    resolve = socket.getaddrinfo
    dns = types.SimpleNamespace(ips={"a.test": "127.0.0.1", "b.test": "127.0.0.1"}, working=threading.Event(), hung=[])
    dns.working.set()

    def lookup(host, *args):
        if host.endswith(".test") and not dns.working.is_set():
            assert threading.current_thread() is not threading.main_thread(), "a connection waits for the resolver"
            dns.hung.append(host)
            dns.working.wait()
        if host.endswith(".test") and host not in dns.ips:
            raise socket.gaierror(socket.EAI_AGAIN, "DNS is down")
        return resolve(dns.ips.get(host, host), *args)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    monkeypatch.setattr(_proxy, "_last_ips", {})
    monkeypatch.setenv("no_proxy", "*")
    with socket.create_server(("127.0.0.1", 0)) as node:
        port = node.getsockname()[1]
        dns.connect = lambda host: _proxy.connect(f"{host}:{port}", [f"a.test:{port}", f"b.test:{port}"], 60)[0].close()
        dns.connect("a.test")
        until(lambda: not _proxy._lookups())
        yield dns
    dns.working.set()
    until(lambda: not _proxy._lookups())


def test_all_nodes_stay_reachable_while_dns_fails(dns):
    dns.ips.clear()
    dns.connect("a.test")
    dns.connect("b.test")
    with pytest.raises(socket.gaierror):
        dns.connect("other.test")


def test_all_nodes_stay_reachable_while_dns_hangs(dns):
    dns.working.clear()
    for host in ["a.test", "b.test"] * 3:
        dns.connect(host)
    assert sorted(until(lambda: len(dns.hung) >= 2 and dns.hung)) == ["a.test", "b.test"]


def test_the_first_lookup_of_a_name_has_a_time_limit_and_serves_a_later_attempt(dns):
    dns.working.clear()
    dns.ips["new.test"] = "127.0.0.1"
    with pytest.raises(socket.gaierror, match="did not respond in time"):
        _proxy.connect("new.test:1", [], 0.01)
    dns.working.set()
    until(lambda: "new.test" in _proxy._last_ips)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_repeats_a_lookup_that_hangs_in_its_parent(dns, monkeypatch):
    def child():
        dns.working = threading.Event()
        dns.working.set()
        dns.ips["b.test"] = "127.0.0.2"
        monkeypatch.setattr(_proxy, "_LOOKUP_WAIT", 60)
        dns.connect("a.test")
        assert _proxy._last_ips["b.test"] == ["127.0.0.2"]

    dns.working.clear()
    dns.connect("a.test")
    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    assert process.exitcode == 0

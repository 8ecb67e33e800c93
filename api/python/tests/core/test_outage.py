"""Servers that are slow, and DNS that fails."""

import socket

import pytest

import hizo
from hizo import _proxy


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


def test_a_node_stays_reachable_while_dns_fails(monkeypatch):
    names, resolve = {"node.test": "127.0.0.1"}, socket.getaddrinfo

    def lookup(host, *args):
        if host.endswith(".test") and host not in names:
            raise socket.gaierror(socket.EAI_AGAIN, "DNS is down")
        return resolve(names.get(host, host), *args)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    monkeypatch.setenv("no_proxy", "*")
    with socket.create_server(("127.0.0.1", 0)) as node:
        port = node.getsockname()[1]
        _proxy.connect(f"node.test:{port}", [], 60).close()
        names.clear()
        _proxy.connect(f"node.test:{port}", [], 60).close()
        with pytest.raises(socket.gaierror):
            _proxy.connect(f"other.test:{port}", [], 60)

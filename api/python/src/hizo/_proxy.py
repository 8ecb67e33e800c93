"""Connections to the cluster through the forward proxy in HTTPS_PROXY, by the same rules as the hizo command."""

import base64
import ipaddress
import os
import re
import socket
import threading
import time
from urllib.parse import unquote, urlsplit

from . import _fork
from ._errors import Invalid

Peer = tuple[str, int]  # an IP address and a port

_MAX_RESPONSE = 16 << 10  # bytes
_LOCAL_NAME = r"(.*\.)?(localhost|\d+|0x[\da-f]*)\.?"
_IP_ADDRESS = r"[\d.]+|.*:.*"
_LOOKUP_WAIT = 0.25  # seconds
_FIRST_LOOKUP_WAIT = 2  # seconds, for a name without known IP addresses; a slower lookup serves a later attempt
_MAX_FAILED = 256
_last_ips: dict[str, list[str]] = {}  # by host name; a forked child keeps them
_failed: list[Peer] = []  # the latest failure last
_lookups: "_fork.PerProcess[dict[str, _Lookup]]" = _fork.PerProcess(dict)  # the running ones, by host name


def _variable(name: str) -> str:
    return (os.environ.get(name.lower()) or os.environ.get(name) or "").strip()


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]").lower(), int(port)


def is_direct(address: str) -> bool:
    """Tells whether HOST:PORT is reached without a proxy. urllib's own function knows no CIDR ranges."""
    if not _variable("HTTPS_PROXY"):
        return True
    host, port = _split(address)
    ip: ipaddress.IPv4Address | ipaddress.IPv6Address | None
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        ip = None
    if (ip.is_loopback or ip.is_unspecified) if ip else re.fullmatch(_LOCAL_NAME, host):
        return True
    for entry in _variable("NO_PROXY").lower().split(","):
        name = entry.strip()
        if with_port := re.fullmatch(r"(\[.*\]|[^:]*):(\d+)", name):
            name = with_port[1].strip("[]") if int(with_port[2]) == port else ""
        try:
            network = ipaddress.ip_network(name, strict=False)
            matches = ip is not None and ip in network
        except ValueError:
            # example.org includes its subdomains, and .example.org and *.example.org mean only those.
            suffix = "." + name.removeprefix("*").removeprefix(".")
            matches = name == "*" or (bool(name) and ip is None and (host == name or host.endswith(suffix)))
        if matches:
            return True
    return False


def _proxy_address() -> tuple[str, int]:
    try:
        if (address := _parse_address()) is not None:
            return address
    except ValueError:  # its text may quote the password
        pass
    next_step = "correct it, or add the cluster to NO_PROXY, or use the agent"
    raise Invalid("INVALID", "HTTPS_PROXY is not http://USER:PASSWORD@HOST:PORT, with the password percent-encoded", next_step)


def _proxy_url() -> str:
    return _variable("HTTPS_PROXY") if "://" in _variable("HTTPS_PROXY") else "http://" + _variable("HTTPS_PROXY")


def _parse_address() -> tuple[str, int] | None:
    url = urlsplit(_proxy_url())
    if url.scheme != "http" or not url.hostname or url.path.strip("/") or url.query or url.fragment:
        return None
    return url.hostname, url.port or 80


def _authorization() -> bytes:
    url = urlsplit(_proxy_url())
    if url.username is None:
        return b""
    login = f"{unquote(url.username)}:{unquote(url.password or '')}"
    return b"Proxy-Authorization: Basic %s\r\n" % base64.b64encode(login.encode())


class _Lookup(threading.Thread):
    def __init__(self, host: str) -> None:
        super().__init__(name=f"hizo resolve {host}", daemon=True)
        self._host = host
        self.done = threading.Event()  # unlike join(), it works before the thread has started
        self.problem = "DNS did not respond in time"

    def run(self) -> None:
        try:
            _last_ips[self._host] = [str(info[4][0]) for info in socket.getaddrinfo(self._host, None, 0, socket.SOCK_STREAM)]
        except (OSError, ValueError) as error:
            self.problem = str(error)
        finally:
            del _lookups()[self._host]
            self.done.set()


def _resolve(host: str, others: set[str], timeout: float) -> list[str]:
    """Returns the host's IP addresses, or its last ones while DNS fails or hangs. That is safe, because TLS verifies the node.

    It also resolves the other hosts, so that failover works during a later DNS outage. If DNS works, no thread outlives the call.
    """
    lookups, started, began = {}, [], time.monotonic()
    for name in {host, *others}:
        if not re.fullmatch(_IP_ADDRESS, name):
            lookups[name] = _lookups().setdefault(name, new := _Lookup(name))
            try:
                if lookups[name] is new:
                    new.start()
                    started.append(new)
            except RuntimeError:  # the interpreter is exiting, or has too many threads
                if name == host and host not in _last_ips:
                    new.run()
                else:
                    del _lookups()[name]
    if host in lookups and host not in _last_ips:
        lookups[host].done.wait(min(timeout, _FIRST_LOOKUP_WAIT))
    for thread in started:
        thread.join(None if thread.done.is_set() else began + _LOOKUP_WAIT - time.monotonic())
    if host in lookups and host not in _last_ips:
        raise socket.gaierror(lookups[host].problem)
    return _last_ips.get(host, [host])


def avoid(peer: Peer) -> None:
    """Makes later connections try the other IP addresses of a name before this one."""
    global _failed
    _failed = [*(other for other in _failed if other != peer), peer][-_MAX_FAILED:]


def _connect_directly(host: str, port: int, timeout: float, others: list[str]) -> tuple[socket.socket, Peer]:
    """Tries the host's IP addresses until one accepts or times out. Those that have failed most recently come last."""
    peers = [(ip, port) for ip in _resolve(host, {_split(other)[0] for other in others}, timeout)]
    rank = {peer: position for position, peer in enumerate(_failed)}
    peers.sort(key=lambda peer: rank.get(peer, -1))
    while True:
        peer = peers.pop(0)
        try:
            return socket.create_connection(peer, timeout), peer
        except OSError as error:
            avoid(peer)
            if not peers or isinstance(error, TimeoutError):
                raise


def connect(address: str, configured: list[str], timeout: float) -> tuple[socket.socket, Peer]:
    """Returns a TCP connection, or a tunnel (RFC 9110, section 9.3.6), and its first hop. timeout limits each wait, in seconds.

    If all configured addresses are reached directly, so is any leader that they name, even if NO_PROXY lacks it.
    Raises OSError if the server or the proxy fails, and Invalid if HTTPS_PROXY is malformed.
    """
    if is_direct(address) or all(map(is_direct, configured)):
        return _connect_directly(*_split(address), timeout, list(filter(is_direct, configured)))
    target, peer = address.encode(), None
    try:
        tunnel, peer = _connect_directly(*_proxy_address(), timeout, [])
        with tunnel:
            # The password is in no variable of this frame, because error reporters would print it.
            tunnel.sendall(b"CONNECT %s HTTP/1.1\r\nHost: %s\r\n%s\r\n" % (target, target, _authorization()))
            head = b""
            while not head.endswith((b"\n\r\n", b"\n\n")):
                if len(head) == _MAX_RESPONSE or not (byte := tunnel.recv(1)):
                    raise OSError("no response to CONNECT")
                head += byte
            if not (status := re.match(rb"HTTP/1\.\d (\d{3})\s", head)):
                raise OSError("its response is not HTTP")
            if not status[1].startswith(b"2"):
                raise OSError(f"status {int(status[1])}")
            return tunnel.dup(), peer
    except OSError as error:
        if peer:
            avoid(peer)
        kind = TimeoutError if isinstance(error, TimeoutError) else OSError
        raise kind(f"the proxy in HTTPS_PROXY failed: {error}; to connect directly, add the host to NO_PROXY") from None

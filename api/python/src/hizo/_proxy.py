"""Connections to the cluster through the forward proxy in HTTPS_PROXY, by the same rules as the hizo command."""

import base64
import contextlib
import ipaddress
import os
import re
import socket
import threading
import time
from urllib.parse import unquote, urlsplit

from . import _fork
from ._errors import Invalid

_MAX_RESPONSE = 16 << 10  # bytes
_LOCAL_NAME = r"(.*\.)?(localhost|\d+|0x[\da-f]*)\.?"
_IP_ADDRESS = r"[\d.]+|.*:.*"
_LOOKUP_WAIT = 0.25  # seconds
_last_ips: dict[str, list[str]] = {}  # by host name; a forked child keeps them
_lookups: _fork.PerProcess[dict[str, threading.Thread]] = _fork.PerProcess(dict)  # the running ones, by host name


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


def _resolve(host: str) -> list[str]:
    ips = _last_ips[host] = [str(info[4][0]) for info in socket.getaddrinfo(host, None, 0, socket.SOCK_STREAM)]
    return ips


def _look_up(host: str) -> None:
    with contextlib.suppress(OSError, ValueError):
        _resolve(host)
    del _lookups()[host]


def _refresh(hosts: set[str]) -> None:
    """Resolves host names in threads, unless a lookup is still running. If DNS works, no thread outlives the call."""
    started, end = [], time.monotonic() + _LOOKUP_WAIT
    for host in hosts:
        thread = threading.Thread(target=_look_up, args=[host], name=f"hizo resolve {host}", daemon=True)
        if not re.fullmatch(_IP_ADDRESS, host) and _lookups().setdefault(host, thread) is thread:
            try:
                thread.start()
                started.append(thread)
            except RuntimeError:  # the interpreter is exiting, or has too many threads
                del _lookups()[host]
    for thread in started:
        thread.join(end - time.monotonic())


def _connect_directly(host: str, port: int, timeout: float, others: list[str]) -> socket.socket:
    """Uses the host's last IP addresses while DNS fails or hangs. That is safe, because TLS verifies the node.

    It also resolves the hosts of the other addresses, so that failover works during a later DNS outage.
    """
    _refresh({host, *(_split(other)[0] for other in others)})
    *first, last = _last_ips.get(host) or _resolve(host)
    for ip in first:
        with contextlib.suppress(OSError):
            return socket.create_connection((ip, port), timeout)
    return socket.create_connection((last, port), timeout)


def connect(address: str, configured: list[str], timeout: float) -> socket.socket:
    """Returns a TCP connection, or a tunnel (RFC 9110, section 9.3.6). timeout limits each wait, in seconds.

    If all configured addresses are reached directly, so is any leader that they name, even if NO_PROXY lacks it.
    Raises OSError if the server or the proxy fails, and Invalid if HTTPS_PROXY is malformed.
    """
    if is_direct(address) or all(map(is_direct, configured)):
        return _connect_directly(*_split(address), timeout, list(filter(is_direct, configured)))
    target = address.encode()
    try:
        with _connect_directly(*_proxy_address(), timeout, []) as tunnel:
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
            return tunnel.dup()
    except OSError as error:
        raise OSError(f"the proxy in HTTPS_PROXY failed: {error}; to connect directly, add the host to NO_PROXY") from None

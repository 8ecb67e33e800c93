"""Calls to the cluster (docs/reference/http-api.md): TLS, the token, and the search for the leader."""

import contextlib
import encodings.idna  # noqa: F401  socket would import it later, when a fork does not wait for that
import os
import re
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any

from . import _proxy
from ._errors import Denied, Error, Invalid, Unavailable, from_reason
from ._http import Call, Endpoint
from ._secret import Secret
from ._tls import JOB_PROTOCOL, TLSSocket

_LOGINS = "/hizo.v1.SecretService/Start", "/hizo.v1.AuthService/LoginToken"
_MAX_CREDENTIAL = 16 << 10  # bytes
_CONNECT_TIMEOUT = 3  # seconds
_RENEW_BEFORE = 600  # seconds before the token expires


def read_credential(path: str, pattern: bytes, what: str, next_step: str) -> Secret:
    try:
        with open(path, "rb") as file:
            credential = Secret(what, 0, file.read(_MAX_CREDENTIAL).strip())
    except (FileNotFoundError, IsADirectoryError, NotADirectoryError, PermissionError) as error:
        raise Denied("UNAUTHENTICATED", f"the token file can't be read: {error}", next_step) from None
    except OSError as error:  # such as EMFILE or ESTALE, which says nothing about access
        raise Unavailable("UNREACHABLE", f"the token file can't be read: {error}", "try again") from None
    if not re.fullmatch(pattern, credential.reveal_bytes()):
        raise Denied("UNAUTHENTICATED", f"{path} holds no {what}", next_step)
    return credential


class Cluster(Endpoint):
    silence_timeout = 10  # a node that is working on a request sends "100 Continue" every two seconds
    login_hint = ""  # replaces the usual next step of UNAUTHENTICATED

    def __init__(self, addrs: list[str], cacert: str, token_file: str, pipeline: str, timeout: float | None) -> None:
        super().__init__(timeout)
        if not all(re.fullmatch(r"[^/\s]+:\d{1,5}", address) for address in addrs):
            raise Invalid("INVALID", "an address of the cluster is not HOST:PORT", "correct HIZO_ADDRS")
        self._addrs = addrs
        self._configured = list(addrs)  # _addrs also gets the addresses of leaders
        self._next = addrs[0]
        self._turn = 0
        self._cacert = cacert
        self._tls: ssl.SSLContext | None = None
        self._token_file = token_file
        self.find_token_file: Callable[[str], str] | None = None  # given cacert, returns "" until there is a login
        self._pipeline = pipeline
        self._renew_at = 0, 0.0  # the token's hash, and the time

    def call(self, method: str, body: object, timeout: float | None = None) -> Any:
        self._renew_context(timeout)
        return self.request("POST", f"/hizo.v1.{method}", body, timeout)

    def _renew_context(self, timeout: float | None) -> None:
        """Renews a person's login in the second half of its lifetime, as the command line does.

        The context's file `renewal` holds the lifetime in seconds, and was modified when that lifetime began.
        """
        folder, name = os.path.split(self._token_file)
        if name != "token":
            return
        with contextlib.suppress(OSError, ValueError, Error), open(os.path.join(folder, "renewal"), "rb") as file:
            ttl = int(file.read(20))
            if ttl / 2 < time.time() - os.path.getmtime(file.name) < ttl:
                self.request("POST", "/hizo.v1.AuthService/Renew", {"ttlSeconds": ttl}, timeout)
                os.utime(file.name)

    def inject(self, request: dict[str, object]) -> Any:
        return self.call("SecretService/Inject", request)

    def keep_login(self) -> None:
        """Renews the token if it expires soon."""
        token = hash(self._token().reveal())  # error reporters print variables
        if self._renew_at[0] == token and time.time() < self._renew_at[1]:
            return
        login = self.call("AuthService/WhoAmI", {})
        if int(login["expiresUnix"]) < min(time.time() + _RENEW_BEFORE, int(login["maxExpiresUnix"])):
            login = self.call("AuthService/Renew", {})
        self._renew_at = token, int(login["expiresUnix"]) - _RENEW_BEFORE

    def _token(self) -> Secret:
        """Reads the file each time, so that a new `hizo login` reaches a running process."""
        if (find := self.find_token_file) and (path := find(self._cacert)):
            self._token_file, self.find_token_file = path, None
        return read_credential(self._token_file, rb"hizo_[!-~]+", "token", "run `hizo login`, or set HIZO_TOKEN_FILE")

    def headers(self, call: Call) -> dict[str, str]:
        headers = super().headers(call) | ({"Hizo-Pipeline": self._pipeline} if self._pipeline else {})
        headers |= call.timeout_headers()
        if call.path in _LOGINS:
            return headers | call.retry_headers()
        return headers | {"Authorization": f"Bearer {self._token().reveal()}"}

    def address(self) -> str:
        return self._next

    def _context(self) -> ssl.SSLContext:
        """Reads the CA file each time, and uses its last content while it can't be read."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # it trusts none of the system's CAs
        tls.minimum_version = ssl.TLSVersion.TLSv1_3
        tls.hostname_checks_common_name = False  # as in the Go client
        tls.set_alpn_protocols(["http/1.1", JOB_PROTOCOL])
        try:
            tls.load_verify_locations(self._cacert)
            self._tls = tls
        except OSError as error:
            if not self._tls:
                raise Invalid("INVALID", f"the CA in {self._cacert} can't be read: {error}", "correct HIZO_CACERT") from None
        return self._tls

    def connect(self, address: str, timeout: float, call: Call) -> socket.socket:
        tls = self._context()
        timeout = min(timeout, _CONNECT_TIMEOUT * 2**call.slow_connects)
        try:
            plain, peer = _proxy.connect(address, self._configured, timeout)
        except TimeoutError:
            call.slow_connects += 1  # the node, the proxy or the link may only be slow, so wait longer next time
            raise
        with plain:
            secure = TLSSocket(plain, peer, tls)
        try:
            secure.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            secure.handshake(timeout, call)
        except BaseException as error:
            secure.close()
            self.avoid(secure)
            if not isinstance(error, TimeoutError):
                raise
            self._leave(address)
            call.slow_connects += 1
            message = f"{address} did not finish the TLS handshake in time: it is overloaded or hangs, or the link is slow"
            raise Unavailable("TIMEOUT", message, "try again, or allow more time, and run `hizo status`") from None
        return secure

    def avoid(self, connected: socket.socket) -> None:
        assert isinstance(connected, TLSSocket)
        _proxy.avoid(connected.peer)

    def error_from(self, address: str, status: int, payload: Any, call: Call) -> Error:
        info = (payload.get("details") or [{}])[0].get("debug", {})
        reason = info.get("reason") or {404: "UNSUPPORTED", 501: "UNSUPPORTED", 503: "UNREACHABLE"}.get(status, "INTERNAL")
        error = from_reason(reason, payload.get("message", f"{address} returned the status {status}"))
        if reason == "UNAUTHENTICATED" and self.login_hint:
            return Denied(reason, error.message, self.login_hint)
        call.busy = reason in ("RATE_LIMITED", "OVERLOADED")
        if reason == "RATE_LIMITED" and call.path in _LOGINS:
            call.retry_after = int(info.get("metadata", {}).get("retry_after_ms", 0)) / 1000
        if leader := info.get("metadata", {}).get("leader_addr"):
            self._next = leader
            if leader not in self._addrs:
                self._addrs.append(leader)
        elif isinstance(error, Unavailable) and not call.busy:
            self._leave(address)
        return error

    def unreachable(self, address: str, why: str) -> Error:
        self._leave(address)
        next_step = "check that the nodes run, and that HIZO_ADDRS and HIZO_CACERT are those of the cluster"
        return Unavailable("UNREACHABLE", f"no node is reachable; the last attempt went to {address}: {why}", next_step)

    def _leave(self, address: str) -> None:
        """Tries the nodes round-robin, so that a follower that redirects to a dead leader can't block failover."""
        for _ in self._addrs:
            if self._next == address:
                self._turn += 1
                self._next = self._addrs[self._turn % len(self._addrs)]

"""JSON over HTTP/1.1 with retries. All requests of this package are safe to retry."""

from __future__ import annotations

import contextlib
import http.client
import json
import random
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator
from typing import Any

from . import _fork
from ._errors import Error, Unavailable

_BROKEN = (OSError, http.client.HTTPException, ValueError)
_MAX_IDLE = 4
_SHORTEST_ATTEMPT = 1  # seconds; otherwise the last attempt would report a timeout instead of the cause


def pauses(longest: float) -> Iterator[float]:
    """Yields growing pauses in seconds. They are random, so that many clients do not retry at once."""
    pause, chance = 0.01, random.SystemRandom()  # the module's own generator belongs to the job, which may have seeded it
    while True:
        yield chance.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)


class Endpoint(ABC):
    """The agent or the cluster. `timeout` limits a request with all its attempts, in seconds."""

    attempt_timeout = float("inf")

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._idle: _fork.PerProcess[list[_Connection]] = _fork.PerProcess(list)

    @abstractmethod
    def address(self) -> str:
        """Returns the address for the next attempt."""

    @abstractmethod
    def connect(self, address: str, timeout: float) -> socket.socket: ...

    @abstractmethod
    def error_from(self, address: str, status: int, payload: Any) -> Error:
        """Returns the error for a response. Only Unavailable leads to another attempt."""

    @abstractmethod
    def unreachable(self, address: str, why: str) -> Error:
        """Returns the error for an attempt without a response."""

    def headers(self) -> dict[str, str]:
        return {"Content-Type": "application/json"}

    def request(self, method: str, path: str, body: object = None, timeout: float | None = None) -> Any:
        """Returns the decoded response."""
        connection, payload = self._send(method, path, body, timeout or self._timeout, stream=False)
        if connection.sock and len(self._idle()) < _MAX_IDLE:
            self._idle().append(connection)
        else:
            connection.close()
        return payload

    def stream(self, path: str, silence: float | None) -> Stream:
        """Opens a streaming response. It counts as broken after `silence` seconds without a line."""
        connection, response = self._send("GET", path, None, self._timeout, stream=True)
        connection.socket.settimeout(silence)
        return Stream(connection, response)

    def close(self) -> None:
        while connection := self._take_idle():
            connection.close()

    def _take_idle(self) -> _Connection | None:
        try:
            return self._idle().pop()
        except IndexError:
            return None

    def _send(self, method: str, path: str, body: object, timeout: float, stream: bool) -> tuple[_Connection, Any]:
        end, pause = time.monotonic() + timeout, pauses(1)
        data = None if body is None else json.dumps(body).encode()
        while True:
            try:
                return self._attempt(
                    method, path, data, min(max(end - time.monotonic(), _SHORTEST_ATTEMPT), self.attempt_timeout), stream
                )
            except Unavailable:
                self.close()  # idle connections lead to the same node
                wait = next(pause)
                if time.monotonic() + wait >= end:
                    raise
            time.sleep(wait)

    def _attempt(self, method: str, path: str, data: bytes | None, timeout: float, stream: bool) -> tuple[_Connection, Any]:
        connection = self._take_idle()
        address = connection.address if connection else self.address()
        with contextlib.ExitStack() as on_failure:
            try:
                connection = connection or _Connection(address, self.connect(address, timeout))
                on_failure.callback(connection.close)
                connection.socket.settimeout(timeout)
                connection.request(method, path, data, self.headers())  # in no variable: error reporters would print the token
                response = connection.getresponse()
                if response.status == 200:
                    payload = response if stream else json.loads(response.read())
                    on_failure.pop_all()
                    return connection, payload
                is_json = "json" in response.getheader("Content-Type", "")
                error = self.error_from(address, response.status, json.loads(response.read()) if is_json else {})
            except _BROKEN as broken:
                error = self.unreachable(address, str(broken) if isinstance(broken, OSError) else "the response is malformed")
        raise error  # outside of the handler, because the error that it caught may hold a part of the response


class _Connection(http.client.HTTPConnection):
    auto_open = 0  # it would connect without TLS

    def __init__(self, address: str, connected: socket.socket) -> None:
        super().__init__("cluster.hizo.internal")
        self.address = address
        self.sock = self.socket = connected  # the base class forgets sock when the server announces the connection's end
        _fork.sockets.add(connected)


class Stream:
    """The lines of a streaming response."""

    def __init__(self, connection: _Connection, response: http.client.HTTPResponse) -> None:
        self._connection = connection
        self._response = response

    def lines(self) -> Generator[bytes, None, None]:
        """Yields whole lines until the connection ends or breaks."""
        with contextlib.suppress(*_BROKEN):
            while (line := self._response.readline()).endswith(b"\n"):
                yield line

    def interrupt(self) -> None:
        """Ends lines() from another thread."""
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._connection.socket, socket.SHUT_RDWR)  # bypass TLS: the reader owns its state

    def close(self) -> None:
        self._response.close()
        self._connection.close()

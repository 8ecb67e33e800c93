"""JSON over HTTP/1.1 with retries. All requests of this package are safe to retry."""

from __future__ import annotations

import contextlib
import http.client
import io
import json
import os
import random
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator
from typing import Any

from . import _fork
from ._errors import Error, Unavailable
from ._secret import Secret

DEFAULT_TIMEOUT = 30  # seconds
QUEUE_TIMEOUT = 600  # seconds that a request may wait for a busy node, unless the caller has set a timeout

_BROKEN = (OSError, http.client.HTTPException, ValueError)
_MAX_IDLE = 4
_MAX_RESPONSE = 64 << 20  # bytes in a response, or in one line of a stream
_SHORTEST_ATTEMPT = 1  # seconds; otherwise the last attempt would report a timeout instead of the cause


def pauses(longest: float) -> Iterator[float]:
    """Yields growing pauses in seconds. They are random, so that many clients do not retry at once."""
    pause, chance = 0.01, random.SystemRandom()  # the module's own generator belongs to the job, which may have seeded it
    while True:
        yield chance.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)


class Call:
    """One request during all its attempts. Its times are those of time.monotonic()."""

    def __init__(self, method: str, path: str, body: object, timeout: float | None) -> None:
        self.method, self.path, self._body = method, path, body
        self._began, self._began_unix = time.monotonic(), time.time()
        self._patient = timeout is None
        self.end = self._began + (DEFAULT_TIMEOUT if timeout is None else timeout)
        self.queue_end = self._began + QUEUE_TIMEOUT if timeout is None else self.end
        self.retry_after: float | None = None  # seconds; set if a rate limit makes the last attempt wait
        self.busy = False  # whether the node has rejected the last attempt only because of its load
        self.slow_connects = 0  # number of timeouts in TCP connects, proxy tunnels and TLS handshakes
        self._random = os.urandom(10).hex()

    def data(self) -> bytes | None:
        """Returns the body, with the text of each Secret in it."""
        return None if self._body is None else json.dumps(self._body, default=Secret.reveal).encode()

    def retry_headers(self) -> dict[str, str]:
        """Returns a UUIDv7 (RFC 9562) that all attempts share, and a time that grows even if the clock is set back."""
        when, chance = f"{int(self._began_unix * 1000):012x}", self._random
        return {
            "Hizo-Request-Id": f"{when[:8]}-{when[8:]}-7{chance[:3]}-{8 + int(chance[3], 16) % 4:x}{chance[4:7]}-{chance[7:19]}",
            "Hizo-Attempt": str(int(self._began_unix * 1e6) + int((time.monotonic() - self._began) * 1e6)),
        }

    def timeout_headers(self) -> dict[str, str]:
        """Tells the node when to give up, if the caller has set the timeout."""
        left = max(self.end - time.monotonic(), _SHORTEST_ATTEMPT)
        return {} if self._patient else {"Connect-Timeout-Ms": str(int(left * 1000))}

    def excuse(self, waited: float) -> None:
        """Takes seconds of waiting for a busy node off the clock, unless the caller has set the timeout."""
        if self._patient:
            self.end += waited


class Endpoint(ABC):
    """The agent or the cluster. `timeout` limits a request with all its attempts, in seconds; None is the default."""

    silence_timeout = float("inf")  # seconds without any data after which an attempt fails

    def __init__(self, timeout: float | None) -> None:
        self._own_timeout = timeout
        self._timeout = DEFAULT_TIMEOUT if timeout is None else timeout
        self._idle: _fork.PerProcess[list[_Connection]] = _fork.PerProcess(list)

    @abstractmethod
    def address(self) -> str:
        """Returns the address for the next attempt."""

    @abstractmethod
    def connect(self, address: str, timeout: float, call: Call) -> socket.socket: ...

    @abstractmethod
    def error_from(self, address: str, status: int, payload: Any, call: Call) -> Error:
        """Returns the error for a response. Only Unavailable leads to another attempt."""

    @abstractmethod
    def unreachable(self, address: str, why: str) -> Error:
        """Returns the error for an attempt without a response."""

    def avoid(self, connected: socket.socket) -> None:  # noqa: B027
        """Notes that the server at the other end could not serve an attempt."""

    def headers(self, call: Call) -> dict[str, str]:
        return {"Content-Type": "application/json"}

    def request(self, method: str, path: str, body: object = None, timeout: float | None = None) -> Any:
        """Returns the decoded response."""
        connection, payload = self._send(Call(method, path, body, timeout or self._own_timeout), stream=False)
        self._keep(connection)
        return payload

    def stream(self, path: str, silence: float | None) -> Stream:
        """Opens a streaming response. It counts as broken after `silence` seconds without a line."""
        connection, response = self._send(Call("GET", path, None, self._own_timeout), stream=True)
        connection.socket.settimeout(silence)
        return Stream(connection, response)

    def close(self) -> None:
        while connection := self._take_idle():
            connection.close()

    def _keep(self, connection: _Connection) -> None:
        if connection.sock and len(self._idle()) < _MAX_IDLE:
            self._idle().append(connection)
        else:
            connection.close()

    def _take_idle(self) -> _Connection | None:
        try:
            return self._idle().pop()
        except IndexError:
            return None

    def _send(self, call: Call, stream: bool) -> tuple[_Connection, Any]:
        pause = pauses(1)
        while True:
            began, end, call.retry_after, call.busy = time.monotonic(), call.end, None, False
            try:
                return self._attempt(call, stream)
            except Unavailable:
                wait = next(pause)
                if call.retry_after is None:
                    if not call.busy:
                        self.close()  # idle connections lead to the same node
                elif time.monotonic() + (wait := wait + call.retry_after) < call.queue_end:
                    call.end = end  # the attempt may have excused a part of this time already
                    call.excuse(time.monotonic() - began + wait)
                else:
                    raise
                if time.monotonic() + wait >= call.end:
                    raise
            time.sleep(wait)

    def _time_for_attempt(self, call: Call) -> float:
        return min(max(call.end - time.monotonic(), _SHORTEST_ATTEMPT), self.silence_timeout)

    def _attempt(self, call: Call, stream: bool) -> tuple[_Connection, Any]:
        connection = self._take_idle()
        address = connection.address if connection else self.address()
        with contextlib.ExitStack() as on_failure:
            try:
                connection = connection or _Connection(address, self.connect(address, self._time_for_attempt(call), call))
                on_failure.callback(connection.close)
                connection.socket.settimeout(self._time_for_attempt(call))
                # The body and the headers are in no variable, because error reporters would print the credentials.
                connection.request(call.method, call.path, call.data(), self.headers(call))
                response = connection.getresponse()
                if response.status == 200:
                    payload = response if stream else _read_json(response)
                    on_failure.pop_all()
                    return connection, payload
                is_json = "json" in response.getheader("Content-Type", "")
                error = self.error_from(address, response.status, _read_json(response) if is_json else {}, call)
                if call.busy:  # another handshake would add to the node's load
                    on_failure.pop_all()
                    self._keep(connection)
            except _BROKEN as broken:
                error = self.unreachable(address, str(broken) if isinstance(broken, OSError) else "the response is malformed")
                if connection and isinstance(broken, TimeoutError):
                    message = f"{address} did not respond in time: it is overloaded, hangs, or waits for other nodes"
                    error = Unavailable("TIMEOUT", message, "try again, or allow more time, and run `hizo status`")
        if connection and isinstance(error, Unavailable) and not call.busy:
            self.avoid(connection.socket)
        raise error  # outside of the handler, because the error that it caught may hold a part of the response


def _read_json(response: http.client.HTTPResponse) -> Any:
    """Raises ValueError if the body is malformed or too large."""
    body = io.BytesIO()  # error reporters would print a variable that holds bytes
    while body.write(response.read(1 << 16)):
        if body.tell() > _MAX_RESPONSE:
            raise ValueError
    return json.loads(body.getvalue())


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
            while (line := self._response.readline(_MAX_RESPONSE)).endswith(b"\n"):
                yield line

    def interrupt(self) -> None:
        """Ends lines() from another thread."""
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._connection.socket, socket.SHUT_RDWR)  # bypass TLS: the reader owns its state

    def close(self) -> None:
        self._response.close()
        self._connection.close()

"""TLS to a node that may keep the connection in its queue before the handshake (api/hizov1/queue.go)."""

import contextlib
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, TypeVar

from . import _fork
from ._errors import Unavailable
from ._http import Call

T = TypeVar("T")

JOB_PROTOCOL = "hizo-job"  # the ALPN name that asks for notices
_NOTICE = b"\x14\x03\x03\x00\x01\x01"
_SERVER_NAME = "cluster.hizo.internal"
_CHUNK = 1 << 16
_NOTICE_TIME, _MAX_NOTICE_TIME = 0.5, 10  # seconds that one notice, and all together, ask the client to wait


class TLSSocket(socket.socket):
    """Takes over a connected socket. Only sendall() and recv_into() use TLS, which is enough for http.client.

    ssl.SSLSocket would not do. Even without blocking, it reads right after it has sent the
    ClientHello, and fails if a notice is already there.
    """

    def __init__(self, plain: socket.socket, peer: tuple[str, int], context: ssl.SSLContext) -> None:
        self.peer = peer
        super().__init__(plain.family, plain.type, plain.proto, plain.detach())
        _fork.sockets.add(self)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=_SERVER_NAME)

    def handshake(self, timeout: float, call: Call) -> None:
        """timeout limits the node's silence, in seconds. It grows with the interval between notices."""
        self.settimeout(timeout)
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self._flush()
        self._incoming.write(self._await_turn(timeout, call))
        self.settimeout(timeout)
        self._complete(self._tls.do_handshake)

    def _await_turn(self, timeout: float, call: Call) -> bytes:
        """Returns the first bytes after the notices."""
        received, first, last, promised = b"", 0.0, 0.0, 0.0
        while _NOTICE.startswith(received):  # nothing, or a part of a notice
            try:
                more = self.recv(_CHUNK)
            except TimeoutError:
                if first and time.monotonic() >= call.queue_end:
                    raise _still_queued(call) from None
                raise
            if not more:
                raise ConnectionError("the node has closed the connection before the TLS handshake")
            received, now = received + more, time.monotonic()
            if first:
                call.excuse(now - last)
            last = now
            while received.startswith(_NOTICE):
                received, first = received[len(_NOTICE) :], first or now
                promised = min(max(promised, now) + _NOTICE_TIME, now + _MAX_NOTICE_TIME)
            if first and _NOTICE.startswith(received):
                if now >= call.queue_end:
                    raise _still_queued(call)
                self.settimeout(min(max(timeout, promised - now + _NOTICE_TIME), call.queue_end - now))
        return received

    def sendall(self, data: Any, flags: int = 0) -> None:
        self._complete(lambda: self._tls.write(data))

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        try:
            data = self._complete(lambda: self._tls.read(nbytes or len(buffer)))
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
            return 0  # as ssl.SSLSocket does; HTTP notices a response that is cut off
        buffer[: len(data)] = data
        return len(data)

    def _complete(self, operation: Callable[[], T]) -> T:
        """Repeats a TLS operation until it has received enough."""
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                result = operation()
                self._flush()
                return result
            self._flush()
            if not (received := self.recv(_CHUNK)):
                raise ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "the node has closed the connection")
            self._incoming.write(received)

    def _flush(self) -> None:
        if self._outgoing.pending:
            super().sendall(self._outgoing.read())


def _still_queued(call: Call) -> Unavailable:
    call.end = 0  # another connection would only join the end of the queue
    message = "the node is busy, and the connection was still in its queue when the time ran out"
    return Unavailable("OVERLOADED", message, "try again, or start fewer jobs at once")

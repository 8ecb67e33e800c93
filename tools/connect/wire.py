"""Small servers: a relay that records, and an HTTPS API with a model provider's stream and git."""

import contextlib
import gzip
import http.server
import json
import os
import socket
import subprocess
import threading
from base64 import b64encode

from fixtures import HOST, canary, options
from harness import PATIENCE, unique


def stream_socket(address):
    return socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)


class Listener(contextlib.AbstractContextManager):
    """Calls serve(connection) in a thread for each connection. An address is a path, or host and port."""

    def __init__(self, serve, address=(HOST, 0)):
        self.serve, self._socket, self._open = serve, stream_socket(address), {}
        self._socket.bind(address)
        self._socket.listen()
        self.address = self._socket.getsockname()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._socket.accept()
                self._open[connection] = threading.Thread(target=self._serve, args=[connection], daemon=True)
                self._open[connection].start()

    def _serve(self, connection):
        with contextlib.suppress(OSError), connection:
            self.serve(connection)

    def served(self):
        """Waits until all connections have ended, and returns their number."""
        for thread in list(self._open.values()):
            thread.join(PATIENCE)
        return len(self._open)

    def __exit__(self, *_):
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


def relay(address, streams):
    """Returns a `serve` that joins a client with this address. For each client, streams gets all bytes that the client gets."""

    def copy(source, sink, record):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                record += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def serve(client):
        with stream_socket(address) as server:
            server.connect(address)
            streams.append(record := bytearray())
            threading.Thread(target=copy, args=[client, server, bytearray()], daemon=True).start()
            copy(server, client, record)

    return serve


class API(Listener):
    """Demands `key`. `requests` has the path and the headers of each request."""

    def __init__(self, cluster, ca, certificate):
        super().__init__(lambda connection: self._serve_tls(certificate.accept(connection)))
        self.cluster, self.ca, self.key, self.secret, self.requests = cluster, ca, canary(), unique("ml/key"), []
        self.word_arrived = threading.Semaphore(0)
        cluster.put(self.secret, token=self.key)

    def _serve_tls(self, connection):
        with connection:
            Handler(connection, None, self)

    def upstream(self, path, allow, port=None, **other):
        name, url = unique("ml/api"), f"https://{HOST}:{port or self.address[1]}{path}"
        flags = options(url=url, allow=allow, ca=f"@{self.ca.pem}", **other)
        self.cluster.hizo(f"upstream put {name} --kind http --secret {self.secret} {flags}")
        return name


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def respond(self, status, body=b"", headers=()):
        self.send_response(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def body(self):
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        chunks = []
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            chunks.append(chunk)
        return b"".join(chunks)

    def do_GET(self):
        key, body, (path, _, query) = self.server.key, self.body(), self.path.partition("?")
        self.server.requests.append((self.path, self.headers))
        if self.headers.get_all("Authorization") not in (
            [f"Bearer {key}"],
            [f"Basic {b64encode(f'git:{key}'.encode()).decode()}"],
        ):
            self.respond(401)
        elif path.startswith("/git/"):
            self.git(path.removeprefix("/git"), query, body)
        elif path == "/v1/chat/completions":
            self.chat(json.loads(body)["messages"][0]["content"].split())
        elif path == "/v1/open/redirect":
            self.respond(307, headers=[("Location", query)])
        elif path == "/v1/open/echo" and "gzip" in self.headers.get("Accept-Encoding", ""):
            self.respond(200, gzip.compress(bytes(self.headers)), [("Content-Encoding", "gzip")])
        elif path == "/v1/open/echo":
            echo = bytes(self.headers)
            self.respond(200, echo, [("X-Echo", self.headers["Authorization"]), ("Content-Length", len(echo))])
        else:
            self.respond(200, b"hello")

    do_POST = do_TRACE = do_DELETE = do_GET

    def chat(self, words):
        """Sends each word only after the client has received the previous one, so a broker that buffers the response stalls."""
        self.respond(200, headers=[("Content-Type", "text/event-stream")])
        for word in words:
            self.wfile.write(f"data: {json.dumps({'choices': [{'index': 0, 'delta': {'content': word}}]})}\n\n".encode())
            if not self.server.word_arrived.acquire(timeout=PATIENCE):
                return
        self.wfile.write(b"data: [DONE]\n\n")

    def git(self, path, query, body):
        """Serves the repositories in the cluster's folder."""
        cgi = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in self.headers.items()}
        cgi |= {"PATH": os.environ["PATH"], "GIT_PROJECT_ROOT": self.server.cluster.dir, "GIT_HTTP_EXPORT_ALL": "1"}
        cgi |= {"REQUEST_METHOD": self.command, "PATH_INFO": path, "QUERY_STRING": query, "REMOTE_USER": "git"}
        cgi["CONTENT_TYPE"] = self.headers.get("Content-Type", "")
        self.wfile.write(b"HTTP/1.0 200 OK\r\n" + subprocess.check_output(["git", "http-backend"], input=body, env=cgi))

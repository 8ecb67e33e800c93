"""The transport over the socket of `hizo agent` (docs/guides/agent.md)."""

import json
import os
import socket
import sys
import threading
import time
from base64 import b64decode
from collections.abc import Generator, Mapping, Sequence
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

from ._errors import Denied, Error, Invalid, NotFound, Unavailable, from_reason
from ._http import Call, Endpoint, Stream, pauses
from ._reference import Reference
from ._secret import Fields, Secret


class Agent(Endpoint):
    def __init__(self, path: str, timeout: float | None) -> None:
        super().__init__(timeout)
        self._path = path

    def address(self) -> str:
        return self._path

    def connect(self, address: str, timeout: float, call: Call) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(timeout)
        try:
            connection.connect(address)
        except OSError as error:
            connection.close()
            if isinstance(error, PermissionError):
                raise Denied("SOCKET_DENIED", f"this user cannot open {address}", "add the user to socket.allow") from error
            raise
        return connection

    def error_from(self, address: str, status: int, payload: Any, call: Call) -> Error:
        if "error" not in payload:
            return Invalid(
                "UNSUPPORTED", f"the agent at {address} does not know this request", "check the name, and upgrade hizo"
            )
        if status == 503:
            return Unavailable(payload.get("reason") or "UNREACHABLE", payload["error"], "try again, and read the agent's log")
        return from_reason(payload.get("reason") or ("NOT_FOUND" if status == 404 else "INTERNAL"), payload["error"])

    def unreachable(self, address: str, why: str) -> Error:
        return Unavailable("UNREACHABLE", f"no agent responds at {address}: {why}", "start `hizo agent`, or correct HIZO_AGENT")

    def get(self, references: Sequence[Reference]) -> list[Secret]:
        secrets = {which: self.fields(*which) for which in {(r.secret, r.version) for r in references}}
        return [secrets[r.secret, r.version][r.field] for r in references]

    def fields(self, secret: str, version: int) -> Fields:
        return self.read(secret, f"?version={version}" if version else "")

    def read(self, secret: str, query: str) -> Fields:
        payload = self.request("GET", f"/v1/secrets/{quote(secret)}{query}")
        return Fields(secret, payload["version"], {name: _decode(field) for name, field in payload["fields"].items()})

    def available(self) -> dict[str, int]:
        return {item["secret"]: item["version"] for item in self.request("GET", "/v1/secrets")["secrets"] or ()}

    def variables(self) -> dict[str, Secret]:
        end, pause = time.monotonic() + self._timeout, pauses(1)
        next_step = "read the agent's log; it needs `pipeline: true` in its configuration, and `variables` in socket.allow"
        while time.monotonic() < end:
            names = self.request("GET", "/v1/values")
            values = [self.request("GET", f"/v1/values/{item['name']}") for item in names.get("values", ())]
            if names["generation"] and not values:  # an agent that is still starting has the generation 0
                raise NotFound("NOT_FOUND", "the agent has no variables for this user", next_step)
            if {value["generation"] for value in values} == {names["generation"]}:  # so that a user name matches its password
                return self._with_encrypted(_variables(values))
            time.sleep(next(pause))
        raise Unavailable("TIMEOUT", "the agent has not got its variables", next_step)

    def _with_encrypted(self, variables: dict[str, Secret]) -> dict[str, Secret]:
        """Adds the encrypted variables of the environment, whose text must not be taken for a value."""
        encrypted = {name: text for name, text in os.environ.items() if text.startswith("hizo:v1:") and name not in variables}
        return variables | self.decrypt(encrypted) if encrypted else variables

    def decrypt(self, encrypted: Mapping[str, str]) -> dict[str, Secret]:
        request = {"variables": [{"name": name, "text": text} for name, text in encrypted.items()]}
        return _variables(self.request("POST", "/v1/decrypt", request)["values"])

    def subscribe(self, secret: str) -> "_Subscription":
        return _Subscription(self, secret)


class Run(Agent):
    """The private socket of the enclosing `hizo run`."""

    def connect(self, address: str, timeout: float, call: Call) -> socket.socket:
        try:
            # After the run has ended, another user could create a socket at the same path.
            if os.lstat(os.path.dirname(address)).st_uid == os.geteuid():
                return super().connect(address, timeout, call)
        except (FileNotFoundError, ConnectionRefusedError):
            pass
        message = "the `hizo run` that started this process has ended, or belongs to another user"
        raise Denied(
            "SOCKET_DENIED", message, "keep its command running in the foreground, or start this process with `hizo run`"
        )

    def variables(self, files: bool = False) -> dict[str, Secret]:
        """With files, includes the values that the run delivers in files and templates, and the parts of composed ones."""
        # Nested runs override variables. An empty text stands for a literal value or a path, which must stay.
        inherited = self._path == os.environ.get("HIZO_AGENT")
        overrides = dict(parse_qsl(os.environ.get("HIZO_RUN_OVERRIDES", "") if inherited else "", keep_blank_values=True))
        variables = [{"name": name, "text": text} for name, text in overrides.items() if text]
        values = self.request("POST", "/v1/resolve", {"inherit": True, "files": files, "variables": variables})["values"]
        if files:
            parts = [part for value in values for part in value.get("parts", ()) if not part.get("brokered")]
            parts = [part for part in parts if not part.get("text", "").endswith("#username") or len(part["value"]) >= 16]
            values += [part | {"name": f"part {number}"} for number, part in enumerate(parts)]
        return self._with_encrypted(_variables([value for value in values if overrides.get(value["name"]) != ""]))


def _variables(values: Sequence[Any]) -> dict[str, Secret]:
    return {value["name"]: Secret(value["name"], value.get("version", 0), _decode(value)) for value in values}


def _decode(value: Mapping[str, str]) -> bytes:
    return b64decode(value["value"]) if value["encoding"] == "base64" else value["value"].encode()


class _Subscription:
    """The agent counts the version as in use while the stream is open, so a killed process holds nothing."""

    def __init__(self, agent: Agent, secret: str) -> None:
        self._agent = agent
        self._secret = secret
        self._closed = False
        self._lock = threading.Lock()  # keeps reports in order
        self._stream: Stream | None = None
        self._id = ""
        self._use: dict[str, object] = {}

    def _open(self) -> Stream:
        self._id = os.urandom(16).hex()
        program = os.fsencode(os.path.basename(sys.argv[0]) or "python")
        self._stream = self._agent.stream(f"/v1/processes/{self._id}?{urlencode({'name': program})}", None)
        return self._stream

    def start(self) -> Fields:
        stream = self._open()
        try:
            fields = self._agent.read(self._secret, f"?process={self._id}")
        except BaseException:
            stream.close()
            raise
        self._use = {"version": fields.version}
        return fields

    def fetch(self, fresh: bool) -> Fields:
        return self._agent.read(self._secret, "?fresh=1" if fresh else "")

    def changes(self) -> Generator[int, None, None]:
        again = self._stream is None
        stream = self._stream or self._open()
        try:
            if self._closed:
                return
            if again:
                self._put()
                yield 0  # fetch again: the grants may have changed while the agent was down
            for line in stream.lines():
                if self._secret in (versions := json.loads(line)["versions"]):
                    yield versions[self._secret]
        finally:
            self._stream = None
            stream.close()

    def report(self, version: int, note: str) -> None:
        self._use = {"version": version, "note": note}
        self._put()

    def _put(self) -> None:
        with self._lock:
            self._agent.request("PUT", f"/v1/processes/{self._id}/uses/{quote(self._secret)}", self._use)

    def heartbeat(self) -> None:
        pass  # the open stream shows that the process is alive

    def close(self) -> None:
        self._closed = True
        if stream := self._stream:
            stream.interrupt()

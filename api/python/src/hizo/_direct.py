"""The direct transport, without an agent. The cluster encrypts each response to a key that exists only during the request."""

import contextlib
import json
import logging
import os
import re
import socket
import sys
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any

from . import _composition
from ._cluster import Cluster
from ._errors import Error, Invalid, NotFound, from_reason, is_denial
from ._hpke import ExecutionKey
from ._http import Stream
from ._reference import Reference, parse
from ._secret import Fields, Secret

# In seconds.
_CONSUMER_TTL = 120
_DENIAL_TIMEOUT = 5
_LEAVE_TIMEOUT = 3
_WATCH_SILENCE = 45  # a node sends a comment every 15 s


def _named(secret: str) -> dict[str, object]:
    vault, _, path = secret.partition("/")
    return {"vault": vault, "path": path}


def _program() -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", os.path.basename(sys.argv[0]))[:40] or "python"


class _Injection:
    """One call of Inject or Start, with the key that decrypts its response."""

    def __init__(self, cluster: Cluster, **request: object) -> None:
        key = ExecutionKey()
        self.payload = cluster.inject(request | {"executionKey": key.public, "execution": _program()})
        self._key = key.open(self.payload.get("responseKey", ""))
        self._caller = self.payload["clusterId"], self.payload["principal"]
        self._values = iter(self.payload["values"])

    def open(self, sealed: str, secret: str, field: str, version: int) -> bytes:
        return self._key.open(sealed, "hizo/inject/v1", *self._caller, *secret.split("/", 1), field, version)

    def next_value(self, reference: Reference) -> Secret:
        secret, field, version = reference
        value = next(self._values)
        version = version or value["version"]
        return Secret(f"{secret}#{field}", version, self.open(value["sealed"], secret, field, version))

    def variables(self) -> dict[str, Secret]:
        return {variable["name"]: self._variable(variable) for variable in self.payload["variables"]}

    def _variable(self, variable: Any) -> Secret:
        name, source, version = variable["name"], variable["source"], variable["version"]
        if not variable["sealed"]:
            return _composition.fill(name, source, lambda reference: self.next_value(parse(reference)))
        bound_to = *self._caller, self.payload["pipeline"], name, source, version
        return Secret(name, version, self._key.open(variable["sealed"], "hizo/inject/variable/v1", *bound_to))


class Direct:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def get(self, references: Sequence[Reference]) -> list[Secret]:
        injection = _Injection(
            self._cluster, refs=[_named(r.secret) | {"field": r.field, "version": r.version} for r in references]
        )
        return [injection.next_value(reference) for reference in references]

    def fields(self, secret: str, version: int, consumer: bool = False) -> Fields:
        injection = _Injection(self._cluster, whole=_named(secret) | {"version": version}, consumer=consumer)
        whole = injection.payload["whole"]
        version = version or whole["version"]
        values = {field: injection.open(sealed, secret, field, version) for field, sealed in whole["sealed"].items()}
        return Fields(secret, version, values)

    def available(self) -> dict[str, int]:
        versions: dict[str, int] = {}
        after = ""
        while True:
            page = self._cluster.call("SecretService/ListInjectable", {"after": after})
            versions |= {f"{item['vault']}/{item['path']}": item["version"] for item in page["secrets"]}
            if not (after := page["next"]):
                return versions

    def variables(self) -> dict[str, Secret]:
        encrypted = [{"name": name, "text": text} for name, text in os.environ.items() if text.startswith("hizo:v1:")]
        injection = _Injection(self._cluster, pipeline=True, encrypted=encrypted)
        # A variable that is set and not encrypted was decrypted by an earlier call.
        if missing := [name for name in injection.payload["missing"] if name not in os.environ]:
            message = f"the pipeline expects encrypted variables in {', '.join(missing)}"
            raise Invalid(
                "INVALID", message, "set these variables to the output of `hizo pipeline encrypt`, or call hizo.load_env() first"
            )
        for warning in injection.payload["warnings"]:
            logging.getLogger("hizo").warning("%s", warning)
        return injection.variables()

    def decrypt(self, encrypted: Mapping[str, str]) -> dict[str, Secret]:
        return _Injection(self._cluster, encrypted=[{"name": name, "text": text} for name, text in encrypted.items()]).variables()

    def subscribe(self, secret: str) -> "_Consumer":
        return _Consumer(self._cluster, secret, lambda: self.fields(secret, 0, consumer=True))

    def close(self) -> None:
        self._cluster.close()


class _Consumer:
    """A consumer and a watch of api/hizov1/watch.proto."""

    def __init__(self, cluster: Cluster, secret: str, fetch: Callable[[], Fields]) -> None:
        self._cluster = cluster
        self._secret = secret
        self._fetch = fetch
        host = re.sub(r"[^A-Za-z0-9.-]", "_", socket.gethostname())[:60]
        self._id = f"{host}-{_program()}-{os.getpid()}-{os.urandom(4).hex()}"
        self._use = _named(secret)
        self._stream: Stream | None = None
        self._closed = False

    def start(self) -> Fields:
        self._cluster.keep_login()
        while True:  # a rotation may revoke a version before it knows of this consumer
            fields = self._fetch()
            self._use["version"] = fields.version
            if not self._register(self._use)["outdated"]:
                return fields

    def _register(self, use: object) -> Any:
        return self._cluster.call("WatchService/RegisterConsumer", {"id": self._id, "ttlSeconds": _CONSUMER_TTL, "uses": [use]})

    def fetch(self, fresh: bool) -> Fields:
        return self._fetch()

    def changes(self) -> Generator[int, None, None]:
        # Unlike a watch of one secret, this one sends a position whenever the permissions may have changed.
        self._stream = self._cluster.stream("/watch/events?injectable=true", _WATCH_SILENCE)
        with contextlib.closing(self._stream) as stream:
            if self._closed:
                return
            for line in stream.lines():
                message = json.loads(line[5:]) if line.startswith(b"data:") else {}
                if "details" in message:  # the error that ends the stream
                    reason = message["details"][0].get("debug", {}).get("reason", "INTERNAL")
                    self._raise_denial(from_reason(reason, message.get("message", "")))
                ours = [event for event in message.get("events", ()) if f"{event['vault']}/{event['path']}" == self._secret]
                if message.get("position") is not None or any(event["kind"] not in ("rotation", "retired") for event in ours):
                    yield 0

    def _raise_denial(self, error: Error) -> None:
        """Raises error if it is a denial, unless only the token was rejected and a newer one works at once."""
        if error.reason == "UNAUTHENTICATED":
            with contextlib.suppress(Error):  # an outage must not hide the rejection
                self._cluster.call("AuthService/WhoAmI", {}, _DENIAL_TIMEOUT)
                return
        if is_denial(error):
            raise error

    def report(self, version: int, note: str) -> None:
        same = version == self._use["version"]
        self._acknowledge(self._use | {"version": version, "note": note}, heartbeat=same)

    def heartbeat(self) -> None:
        self._acknowledge(self._use, heartbeat=True)
        self._cluster.keep_login()

    def _acknowledge(self, use: dict[str, object], heartbeat: bool) -> None:
        """A heartbeat costs no audit record. It repeats the note, which only the leader's memory holds."""
        try:
            self._cluster.call("WatchService/AckConsumer", {"id": self._id, "uses": [use], "heartbeat": heartbeat})
        except NotFound:  # the cluster has removed the consumer after missed heartbeats
            self._register(use)
        self._use = use

    def close(self) -> None:
        self._closed = True
        if self._stream:
            self._stream.interrupt()
        with contextlib.suppress(Error):  # the consumer then goes stale by itself
            self._cluster.call("WatchService/LeaveConsumer", {"id": self._id}, _LEAVE_TIMEOUT)

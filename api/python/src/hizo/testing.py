"""A fake for unit tests of code that uses hizo. It needs no agent, cluster or extra."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Generator, Mapping, Sequence

from ._client import Client, replace_default
from ._errors import Error, Invalid, from_reason
from ._reference import Reference, parse_field
from ._secret import Fields, Secret

__all__ = ["Fake"]


class Fake:
    """Keeps secrets in memory. Inside a with block, it replaces the default client.

    Args:
        secrets: The fields of version 1, by "VAULT/PATH".
        variables: The pipeline's variables: "VAULT/PATH#FIELD" by name. A malformed reference
            raises Invalid.

    Attributes:
        client: A client of this fake, for code that takes one. It cannot decrypt encrypted
            variables.
    """

    def __init__(
        self, secrets: Mapping[str, Mapping[str, str | bytes]] | None = None, variables: Mapping[str, str] | None = None
    ) -> None:
        self._memory = _Memory(variables or {})
        self.client = Client()
        self.client._chosen = self._memory
        for name, fields in (secrets or {}).items():
            self.put(name, fields)

    def put(self, name: str, fields: Mapping[str, str | bytes]) -> int:
        """Stores a new version of "VAULT/PATH" and returns its number, from 1.

        Text is stored as UTF-8. When put() returns, followers have the version and their callbacks
        have run.
        """
        versions = self._memory.versions.setdefault(name, [])
        values = {field: value.encode() if isinstance(value, str) else value for field, value in fields.items()}
        versions.append(Fields(name, len(versions) + 1, values))
        self._announce(name)
        return len(versions)

    def deny(self, name: str) -> None:
        """Makes every later read of "VAULT/PATH" raise Denied, including reads by followers."""
        self._memory.denied.add(name)
        self._announce(name)

    def in_use(self, name: str) -> int | None:
        """Returns the oldest version of "VAULT/PATH" in use, or None if nothing follows it."""
        tracker = self.client._trackers().get(name)
        return tracker.oldest()[0] if tracker else None

    def _announce(self, name: str) -> None:
        if tracker := self.client._trackers().get(name):
            with contextlib.suppress(Error):  # followers raise it
                tracker.refresh()
            tracker.run_callbacks()

    def __enter__(self) -> Fake:
        self._earlier = replace_default(self.client)
        return self

    def __exit__(self, *_: object) -> None:
        replace_default(self._earlier)
        self.client.close()


class _Memory:
    def __init__(self, variables: Mapping[str, str]) -> None:
        self.versions: dict[str, list[Fields]] = {}
        self.denied: set[str] = set()
        self._variables = {name: parse_field(reference) for name, reference in variables.items()}

    def get(self, references: Sequence[Reference]) -> list[Secret]:
        return [self.fields(secret, version)[field] for secret, field, version in references]

    def fields(self, secret: str, version: int) -> Fields:
        if secret in self.denied:
            raise from_reason("PERMISSION_DENIED", f"the fake denies {secret}")
        if max(version, 1) > len(self.versions.get(secret, ())):
            raise from_reason("NOT_FOUND", f"version of secret {secret} not found in the fake")
        return self.versions[secret][version - 1]

    def available(self) -> dict[str, int]:
        return {name: len(versions) for name, versions in self.versions.items() if name not in self.denied}

    def variables(self) -> dict[str, Secret]:
        return {name: self.get([reference])[0] for name, reference in self._variables.items()}

    def decrypt(self, encrypted: Mapping[str, str]) -> dict[str, Secret]:
        raise Invalid("UNSUPPORTED", "the fake has no encrypted variables", "use a file with plain values in the test")

    def subscribe(self, secret: str) -> _Subscription:
        return _Subscription(self, secret)

    def close(self) -> None:
        pass


class _Subscription:
    """It carries no changes or reports. Fake asks the tracker itself, so that a test never has to wait."""

    def __init__(self, memory: _Memory, secret: str) -> None:
        self._memory = memory
        self._secret = secret
        self._closed = threading.Event()

    def start(self) -> Fields:
        return self.fetch(fresh=True)

    def fetch(self, fresh: bool) -> Fields:
        return self._memory.fields(self._secret, 0)

    def changes(self) -> Generator[int, None, None]:
        self._closed.wait()
        yield from ()

    def report(self, version: int, note: str) -> None:
        pass

    def heartbeat(self) -> None:
        pass

    def close(self) -> None:
        self._closed.set()

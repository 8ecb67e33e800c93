"""What a Client needs from the agent, from the cluster, or from a fake."""

from collections.abc import Generator, Mapping, Sequence
from typing import Protocol

from ._reference import Reference
from ._secret import Fields, Secret


class Subscription(Protocol):
    """One process's use of one secret. One thread reads changes(), and another calls report(), heartbeat() and close()."""

    def start(self) -> Fields:
        """Returns the current version, which counts as in use from now on."""

    def fetch(self, fresh: bool) -> Fields:
        """Returns the current version. fresh bypasses all caches."""

    def changes(self) -> Generator[int, None, None]:
        """Yields the current version, now and after each change; 0 if only a fetch can tell. Call it again when it stops."""

    def report(self, version: int, note: str) -> None:
        """Reports the oldest version in use, and what holds it."""

    def heartbeat(self) -> None:
        """Reports that the process is alive."""

    def close(self) -> None:
        """Closes the subscription, which also stops changes()."""


class Transport(Protocol):
    """All methods are safe for threads and after a fork."""

    def get(self, references: Sequence[Reference]) -> list[Secret]:
        """Returns values in the order of references. Current fields of one secret are of one version."""

    def fields(self, secret: str, version: int) -> Fields: ...

    def available(self) -> dict[str, int]: ...

    def variables(self) -> dict[str, Secret]: ...

    def decrypt(self, encrypted: Mapping[str, str]) -> dict[str, Secret]:
        """Returns the values of encrypted variables."""

    def subscribe(self, secret: str) -> Subscription: ...

    def close(self) -> None:
        """Closes idle connections."""

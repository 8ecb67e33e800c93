"""The functions of hizo for asyncio.

Requests run in the loop's default executor, so they never block the loop. A canceled request
continues in its thread, at most until the client's timeout.

Arguments, results and errors are those of hizo.Client and hizo.Follower.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

import hizo

from ._client import FilePath

__all__ = ["Client", "Follower", "available", "decrypt", "env", "fields", "follow", "get", "load_env", "variables"]

_CHECK_EVERY = 0.5  # seconds; no callback reports a denial or close()


class Follower:
    """A hizo.Follower for asyncio. `async for` yields the current version, and then each new one.

    Attributes:
        sync: The underlying hizo.Follower.
        name: "VAULT/PATH".
    """

    def __init__(self, sync: hizo.Follower) -> None:
        self.sync = sync
        self.name = sync.name

    def current(self) -> hizo.Fields:
        """Returns the current version from memory. Raises like hizo.Follower.current.

        Only the first use in another process blocks for a request.
        """
        return self.sync.current()

    def hold(self, label: str = "connection") -> hizo.Hold:
        """Keeps the current version in use until it is released. Raises like current()."""
        return self.sync.hold(label)

    async def __call__(self) -> str:
        """Returns the current text of the field. Raises like hizo.Follower.__call__."""
        return await asyncio.to_thread(self.sync)

    async def refresh(self) -> hizo.Fields:
        """Fetches the current version, bypassing caches. Raises like hizo.Follower.refresh."""
        return await asyncio.to_thread(self.sync.refresh)

    async def __aiter__(self) -> AsyncGenerator[hizo.Fields, None]:
        """Yields the current version, and then each new one, until close().

        A version stays in use until the loop's body has processed the next one. Raises Denied or
        NotFound if the grant or the secret is gone.
        """
        loop, changed, label = asyncio.get_running_loop(), asyncio.Event(), "async for"

        def wake(_: hizo.Fields) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(changed.set)

        held = await asyncio.to_thread(self.hold, label)
        cancel = self.sync.on_change(wake)
        try:
            yield held.fields
            while not self.sync._closed:
                if self.current().version == held.version:
                    timer = loop.call_later(_CHECK_EVERY, changed.set)
                    await changed.wait()
                    timer.cancel()
                    changed.clear()
                    continue
                with held:
                    held = self.hold(label)
                    yield held.fields
        finally:
            cancel()
            held.release()

    def close(self) -> None:
        """Stops following, and never blocks."""
        self.sync.close()

    async def __aenter__(self) -> Follower:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Client:
    """Makes the methods of a hizo.Client awaitable. Without an argument, it uses the default client."""

    def __init__(self, sync: hizo.Client | None = None) -> None:
        self._own = sync

    @property
    def sync(self) -> hizo.Client:
        """The underlying hizo.Client: the one that was given, or else the default client."""
        return self._own or hizo.default_client()

    async def get(self, reference: str) -> hizo.Secret:
        """Returns one value, such as "ml/db#password". Raises like hizo.Client.get."""
        return await asyncio.to_thread(self.sync.get, reference)

    async def decrypt(self, name: str, text: str) -> hizo.Secret:
        """Returns the value of an encrypted variable. Raises like hizo.Client.decrypt."""
        return await asyncio.to_thread(self.sync.decrypt, name, text)

    async def fields(self, secret: str) -> hizo.Fields:
        """Returns all granted fields of one version. Raises like hizo.Client.fields."""
        return await asyncio.to_thread(self.sync.fields, secret)

    async def available(self) -> dict[str, int]:
        """Returns the granted secrets and their versions. Raises like hizo.Client.available."""
        return await asyncio.to_thread(self.sync.available)

    async def variables(self) -> dict[str, hizo.Secret]:
        """Returns the pipeline's variables by name. Raises like hizo.Client.variables."""
        return await asyncio.to_thread(self.sync.variables)

    async def env(self) -> dict[str, hizo.Secret]:
        """Sets and returns the pipeline's variables. Raises like hizo.Client.env."""
        return await asyncio.to_thread(self.sync.env)

    async def load_env(self, path: FilePath = ".env") -> dict[str, hizo.Secret]:
        """Sets and returns the variables of a dotenv file. Raises like hizo.Client.load_env."""
        return await asyncio.to_thread(self.sync.load_env, path)

    async def follow(self, reference: str) -> Follower:
        """Keeps a secret or one field current. Raises like hizo.Client.follow."""
        return Follower(await asyncio.to_thread(self.sync.follow, reference))

    async def close(self) -> None:
        """Closes the client that was given. The default client is shared, and stays open."""
        if self._own:
            await asyncio.to_thread(self._own.close)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


_default = Client()
get = _default.get
decrypt = _default.decrypt
fields = _default.fields
available = _default.available
variables = _default.variables
env = _default.env
load_env = _default.load_env
follow = _default.follow

"""Secrets from a Hizo cluster, for jobs that keep running while their passwords change.

The functions use the default client, whose settings come from the environment or from configure().
The methods of Client with the same names describe arguments, results and errors in full.
"""

import os as _os
from typing import Any

from . import _fork
from ._client import Client, FilePath, configure, default_client
from ._errors import Denied, Error, Invalid, MissingField, NotFound, Unavailable
from ._follow import Follower
from ._hold import Hold
from ._secret import Fields, Secret

__all__ = [
    "Client",
    "Denied",
    "Error",
    "Fields",
    "Follower",
    "Hold",
    "Invalid",
    "MissingField",
    "NotFound",
    "Secret",
    "Unavailable",
    "available",
    "configure",
    "dask_setup",
    "decrypt",
    "default_client",
    "env",
    "fields",
    "follow",
    "get",
    "load_env",
    "mask",
    "variables",
]


def get(reference: str) -> Secret:
    """Returns one value, such as "ml/db#password" or "ml/db#password@7".

    Raises Denied, NotFound, Unavailable or Invalid. See Client.get.
    """
    return default_client().get(reference)


def decrypt(name: str, text: str) -> Secret:
    """Returns the value of the encrypted variable with this name and text ("hizo:v1:...").

    Raises Denied, Unavailable or Invalid. See Client.decrypt.
    """
    return default_client().decrypt(name, text)


def fields(secret: str) -> Fields:
    """Returns all granted fields of one version of a secret, such as "ml/db" or "ml/db@7".

    Raises Denied, NotFound, Unavailable or Invalid. See Client.fields.
    """
    return default_client().fields(secret)


def available() -> dict[str, int]:
    """Returns the current version of each secret that the caller is granted, by "VAULT/PATH".

    Raises Denied, Unavailable or Invalid. See Client.available.
    """
    return default_client().available()


def variables() -> dict[str, Secret]:
    """Returns the pipeline's variables by name, and leaves os.environ as it is.

    Raises Denied, NotFound, Unavailable or Invalid. See Client.variables.
    """
    return default_client().variables()


def env() -> dict[str, Secret]:
    """Sets the pipeline's variables in os.environ, all or none, and returns them by name.

    Raises Denied, NotFound, Unavailable or Invalid. See Client.env.
    """
    return default_client().env()


def load_env(path: FilePath = ".env") -> dict[str, Secret]:
    """Resolves the variables of a dotenv file, sets them in os.environ, and returns them.

    Raises OSError, Denied, NotFound, Unavailable or Invalid. See Client.load_env.
    """
    return default_client().load_env(path)


def follow(reference: str) -> Follower:
    """Keeps a secret ("ml/db") or a field ("ml/llm#key") current, and reports the version in use.

    Raises Denied, NotFound, Unavailable or Invalid. See Client.follow.
    """
    return default_client().follow(reference)


def mask() -> None:
    """Replaces known values with **** in logging, sys.stdout and sys.stderr. It is idempotent.

    The mask stays in front of streams and log handlers that a tool installs later. Known values are
    the variables served at HIZO_AGENT now, those that env() and load_env() have set, and the 1,024
    values that this process has revealed most recently after the call. They stay in memory, also
    after a denial. Their common encodings and the secret parts of JSON values and URLs are masked
    too. If HIZO_AGENT does not respond within 3 seconds, it warns and masks the rest. Processes that
    multiprocessing starts later inherit the mask and the values known by then, with any start method.

    A literal value of a dotenv file is masked only if it looks like a credential: API_KEY=... or a
    URL with a password, but not DEBUG=true.

    It misses values below 4 characters, writes to file descriptors, and the start of a value that
    is split across writes. `import hizo` calls it if HIZO_MASK is 1, as under `hizo run --mask`.
    """
    with _fork.importing:
        from ._mask import install
    install()


def dask_setup(worker: object) -> None:
    """Calls env(), and raises its errors. Dask calls this for `dask worker --preload hizo`."""
    env()


def load_ipython_extension(shell: Any) -> None:
    """Registers the line magic %hizo. IPython calls this for `%load_ext hizo`."""
    from ._notebook import magic

    shell.register_magic_function(magic, "line", "hizo")


if _os.environ.get("HIZO_MASK") == "1":
    mask()

"""Secrets from a Hizo cluster, for jobs that keep running while their passwords change.

The functions use the default client, whose settings come from the environment or from configure(). Client describes them.
"""

from typing import Any

from ._client import Client, FilePath, configure, default_client
from ._errors import Denied, Error, Invalid, MissingField, NotFound, Unavailable
from ._follow import Follower, Hold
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
    "default_client",
    "env",
    "fields",
    "follow",
    "get",
    "load_env",
    "variables",
]


def get(reference: str) -> Secret:
    """Returns one value, such as "ml/db#password" or "ml/db#password@7"."""
    return default_client().get(reference)


def fields(secret: str) -> Fields:
    """Returns all granted fields of one version of a secret, such as "ml/db"."""
    return default_client().fields(secret)


def available() -> dict[str, int]:
    """Returns the names and versions of the secrets that the caller may have."""
    return default_client().available()


def variables() -> dict[str, Secret]:
    """Returns the pipeline's variables, and leaves os.environ as it is."""
    return default_client().variables()


def env() -> dict[str, Secret]:
    """Sets the pipeline's variables in os.environ, and returns them."""
    return default_client().env()


def load_env(path: FilePath = ".env") -> dict[str, Secret]:
    """Sets the variables of a file in os.environ, with values in the place of references, and returns them."""
    return default_client().load_env(path)


def follow(reference: str) -> Follower:
    """Keeps a secret ("ml/db") or one field ("ml/llm#key") current, and reports which version is in use."""
    return default_client().follow(reference)


def load_ipython_extension(shell: Any) -> None:
    """IPython calls this for `%load_ext hizo`."""
    from ._notebook import magic

    shell.register_magic_function(magic, "line", "hizo")

"""A secrets backend for Airflow 3.2.2 and later. See docs/guides/airflow.md.

Airflow ignores the errors of a backend and asks the next one, which may have an old value. Only
AirflowSecretsBackendAccessDenied stops the search, so every failure becomes that error. Earlier versions of Airflow lack it.
"""

import json
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from typing import Any, TypeVar

from airflow.sdk.bases.secrets_backend import BaseSecretsBackend
from airflow.sdk.exceptions import AirflowSecretsBackendAccessDenied

import hizo

_T = TypeVar("_T")
_CONNECTION_FIELDS = ("conn_type", "description", "host", "port", "schema", "login", "password", "extra")


class HizoBackend(BaseSecretsBackend):  # type: ignore[misc]
    """Reads PREFIX/connections/ID, PREFIX/variables/KEY and PREFIX/config/KEY.

    It uses the default client. Lookups raise AirflowSecretsBackendAccessDenied if access is denied,
    Hizo is unreachable, or the secret is malformed. They ignore `team_name`, which Airflow 3.2
    passes to every backend.

    Args:
        prefix: A vault, or a path in a vault.
        optional: Shell patterns, such as "variables/*", for the names that Airflow may look up
            elsewhere. Any other name must be granted, because a revoked grant looks like a secret
            that never existed.
    """

    def __init__(self, prefix: str = "airflow", optional: Sequence[str] = ()) -> None:
        super().__init__()
        self._prefix = prefix.rstrip("/")
        self._optional = [optional] if isinstance(optional, str) else optional

    def get_connection(self, conn_id: str, team_name: str | None = None) -> Any:
        """Returns an Airflow Connection from one version, or None for a missing optional name.

        The secret has either the field conn_uri and no password, or any of conn_type, description,
        host, port, schema, login (or username), password and extra. Raises
        AirflowSecretsBackendAccessDenied for every failure.
        """

        def connection(fields: hizo.Fields) -> Any:
            result = self.deserialize_connection(conn_id, _serialize(fields))
            result.get_uri()  # Airflow calls this next, and would go on to the next backend if it failed.
            return result

        return self._look_up(f"connections/{conn_id}", connection)

    def get_variable(self, key: str, team_name: str | None = None) -> str | None:
        """Returns the field `value`, or None for a missing optional name.

        Raises AirflowSecretsBackendAccessDenied for every failure.
        """
        return self._look_up(f"variables/{key}", _value)

    def get_config(self, key: str) -> str | None:
        """Returns the field `value` for a `*_secret` option, or None for a missing optional name.

        Raises AirflowSecretsBackendAccessDenied for every failure.
        """
        return self._look_up(f"config/{key}", _value)

    def _look_up(self, path: str, convert: Callable[[hizo.Fields], _T]) -> _T | None:
        name = f"{self._prefix}/{path}"
        try:
            if name in hizo.available():
                return convert(hizo.fields(name))
            if any(fnmatchcase(path, pattern) for pattern in self._optional):
                return None
            problem = (
                "the secret does not exist or is not granted. Grant it with `hizo pipeline env set`. "
                f'If Airflow keeps this value itself, add "{path}" to "optional" in backend_kwargs'
            )
        except hizo.Error as error:
            problem = str(error)
        except Exception as error:
            problem = f"Airflow can't use the secret ({type(error).__name__}). Check its fields"
        # Raised outside the handlers, because Airflow's own errors quote values.
        raise AirflowSecretsBackendAccessDenied(f"{name}: {problem}")


def _value(fields: hizo.Fields) -> str:
    return fields["value"].reveal()


def _serialize(fields: hizo.Fields) -> str:
    """Returns a connection as Airflow's URI or JSON."""
    if "conn_uri" in fields:
        if "password" in fields:
            raise ValueError("conn_uri would hide a rotated password")
        return fields["conn_uri"].reveal()
    parts = {name: fields[name].reveal() for name in _CONNECTION_FIELDS if name in fields}
    if "username" in fields:  # A rotation writes this field, so it wins over `login`.
        parts["login"] = fields["username"].reveal()
    return json.dumps({"conn_type": "generic"} | parts)

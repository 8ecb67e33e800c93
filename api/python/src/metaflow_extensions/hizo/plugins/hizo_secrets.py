"""The provider behind `@secrets(sources=["hizo.ml/db"])`. See docs/guides/ml-tools.md."""

from __future__ import annotations

import warnings
from collections.abc import Mapping

from metaflow.plugins.secrets import SecretsProvider


class HizoSecretsProvider(SecretsProvider):
    """Gives one step the granted fields of a secret as environment variables."""

    TYPE = "hizo"

    def get_secret_as_dict(
        self, secret_id: str, options: Mapping[str, str] | None = None, role: str | None = None
    ) -> dict[str, str]:
        """Returns the fields of "VAULT/PATH[#FIELD][@VERSION]" by name.

        The option env_var_name renames a single field. Without #FIELD, reserved names such as
        LD_PRELOAD are left out with a warning, as in a pipeline. Raises hizo.Error.
        """
        import hizo  # Metaflow also loads this module in remote steps whose image lacks the package
        from hizo._reserved import is_reserved

        options = options or {}
        if role or options.keys() - ({"env_var_name"} if "#" in secret_id else set()):
            raise hizo.Invalid("INVALID", "Hizo takes no role, and only env_var_name with #FIELD as an option", "remove the rest")
        if "#" not in secret_id:
            fields = hizo.fields(secret_id)
            if reserved := [name for name in fields if is_reserved(name.upper())]:
                warnings.warn(f"{fields.name}: left out {', '.join(reserved)}, which can decide which code runs", stacklevel=2)
            return {name: secret.reveal() for name, secret in fields.items() if name not in reserved}
        secret = hizo.get(secret_id)
        return {options.get("env_var_name") or secret.name.partition("#")[2]: secret.reveal()}

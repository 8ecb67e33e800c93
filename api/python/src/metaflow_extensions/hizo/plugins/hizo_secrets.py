"""The provider behind `@secrets(sources=["hizo.ml/db"])`. See docs/guides/ml-tools.md."""

from __future__ import annotations

from collections.abc import Mapping

from metaflow.plugins.secrets import SecretsProvider


class HizoSecretsProvider(SecretsProvider):
    """Gives one step the granted fields of a secret as environment variables."""

    TYPE = "hizo"

    def get_secret_as_dict(
        self, secret_id: str, options: Mapping[str, str] | None = None, role: str | None = None
    ) -> dict[str, str]:
        """Returns the fields of "VAULT/PATH[#FIELD][@VERSION]" by name.

        The option env_var_name renames a single field. Raises hizo.Error.
        """
        import hizo  # Metaflow also loads this module in remote steps whose image lacks the package

        options = options or {}
        if role or options.keys() - ({"env_var_name"} if "#" in secret_id else set()):
            raise hizo.Invalid("INVALID", "Hizo takes no role, and only env_var_name with #FIELD as an option", "remove the rest")
        if "#" not in secret_id:
            return {name: secret.reveal() for name, secret in hizo.fields(secret_id).items()}
        secret = hizo.get(secret_id)
        return {options.get("env_var_name") or secret.name.partition("#")[2]: secret.reveal()}

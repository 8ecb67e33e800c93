"""A source for pydantic-settings. See docs/guides/python-settings.md."""

from collections.abc import Mapping

from pydantic_settings import BaseSettings, EnvSettingsSource

import hizo


class _Text(str):
    """A value as text. A field of type hizo.Secret takes the Secret instead, and so keeps its reference."""

    _hizo_secret: hizo.Secret

    @classmethod
    def of(cls, secret: hizo.Secret) -> "_Text":
        # Decoded like os.environ, so that a binary field does no harm unless a setting needs it.
        text = cls(secret.reveal_bytes().decode(errors="surrogateescape"))
        text._hizo_secret = secret
        return text


class HizoSettingsSource(EnvSettingsSource):
    """Fills settings from one version of a secret, or from the pipeline's variables.

    Names are matched like those of environment variables: case, aliases, nested models and JSON
    work the same. `env_prefix` applies to variables only.

    Args:
        settings_cls: The settings class.
        secret: "VAULT/PATH[@VERSION]", or None for the pipeline's variables.
        client: The client to use instead of the default one.

    Raises:
        hizo.Error: The values cannot be fetched. So a default never replaces a secret.
        TypeError: The class does not set `hide_input_in_errors`. Without it, pydantic's errors
            would quote the values, even for a SecretStr.
    """

    def __init__(self, settings_cls: type[BaseSettings], secret: str | None = None, *, client: hizo.Client | None = None) -> None:
        if not settings_cls.model_config.get("hide_input_in_errors"):
            name = settings_cls.__name__
            raise TypeError(
                f"a validation error of {name} would print secrets: set hide_input_in_errors=True in its model_config"
            )
        self._secret = secret
        self._client = client or hizo.default_client()
        super().__init__(settings_cls, env_prefix=None if secret is None else "")

    def _load_env_vars(self) -> Mapping[str, str]:
        values = self._client.variables() if self._secret is None else self._client.fields(self._secret)
        return {name if self.case_sensitive else name.lower(): _Text.of(value) for name, value in values.items()}

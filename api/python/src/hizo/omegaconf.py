"""Resolvers for OmegaConf, and with it for Hydra and Kedro. See docs/guides/python-settings.md.

    ${hizo:'ml/db#password'}           a hizo.Secret; OmegaConf needs the quotes because of the #
    ${hizo.reveal:'ml/db#password'}    its text
    ${hizo:ml/db}                      all fields of one version; also with hizo.reveal

Each access fetches the value again. OmegaConf turns a hizo.Error into an InterpolationResolutionError.
"""

from collections.abc import Callable
from inspect import signature

from omegaconf import DictConfig, OmegaConf

import hizo


def _resolver(convert: Callable[[hizo.Secret], object]) -> Callable[[str], object]:
    def resolve(reference: str) -> object:
        if "#" in reference:
            return convert(hizo.get(reference))
        # OmegaConf.resolve, which Kedro calls, refuses a plain dict.
        return DictConfig({name: convert(value) for name, value in hizo.fields(reference).items()}, flags={"allow_objects": True})

    return resolve


def _text(secret: hizo.Secret) -> str:
    # After OmegaConf.resolve, OmegaConf would evaluate such a value, or quote it in an error.
    if "${" in (text := secret.reveal()):
        raise hizo.Invalid("INVALID", f"OmegaConf would take {secret.name} for an interpolation", "use the resolver hizo for it")
    return text


RESOLVERS = {"hizo": _resolver(lambda secret: secret), "hizo.reveal": _resolver(_text)}
"""The resolvers by name, as Kedro's `custom_resolvers` takes them."""


def register() -> None:
    """Registers RESOLVERS in this process, replacing any of the same names. It is idempotent."""
    # OmegaConf 2.4 deprecates register_new_resolver. Before 2.4, register_resolver is a different, older function.
    renamed = "replace" in signature(OmegaConf.register_resolver).parameters
    add: Callable[..., None] = OmegaConf.register_resolver if renamed else OmegaConf.register_new_resolver
    for name, resolver in RESOLVERS.items():
        add(name, resolver, replace=True)

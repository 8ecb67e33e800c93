"""Resolvers for OmegaConf, and with it for Hydra and Kedro. See docs/guides/python-settings.md.

    ${hizo:'ml/db#password'}           a hizo.Secret; OmegaConf needs the quotes because of the #
    ${hizo:ml/db}                      all fields of one version
    ${hizo:API_KEY,hizo:v1:...}        an encrypted variable; the default name is the key in capitals
    ${hizo.reveal:...}                 the same as plain text

Each access fetches the value again. OmegaConf turns a hizo.Error into an InterpolationResolutionError.
"""

import contextlib
import traceback
from collections.abc import Callable
from inspect import signature
from typing import Any

from omegaconf import DictConfig, Node, OmegaConf, ValidationError, ValueNode
from omegaconf._utils import get_omega_conf_dumper

import hizo


def _fetch(arguments: tuple[object, ...], node: Node) -> hizo.Secret | hizo.Fields:
    if len(arguments) not in (1, 2):
        raise hizo.Invalid("INVALID", "the resolver takes one or two arguments", "write 'VAULT/PATH#FIELD' or NAME,hizo:v1:...")
    *name, text = map(str, arguments)
    if name or text.startswith("hizo:v1:"):
        return hizo.decrypt(name[0] if name else str(node._key()).upper(), text)
    return hizo.get(text) if "#" in text else hizo.fields(text)


def _secret(*arguments: object, _node_: Node, _root_: Node) -> object:
    found = _fetch(arguments, _node_)
    # OmegaConf.resolve, which Kedro calls, stores a Secret only with this flag. The root's flag covers
    # settings that refer to this one, and the node's flag stays with it in a merge.
    for node in _root_, _node_:
        node._set_flag("allow_objects", True)
    # OmegaConf.resolve rejects a plain dict.
    return found if isinstance(found, hizo.Secret) else DictConfig(dict(found), flags={"allow_objects": True})


def _reveal(*arguments: object, _node_: Node) -> object:
    if any(frame.f_globals.get("__name__", "").startswith("dvc.utils.") for frame, _ in traceback.walk_stack(None)):
        next_step = "use the resolver hizo, or start DVC with `hizo run` and write $NAME in the stage's cmd"
        raise hizo.Invalid("INVALID", "DVC would write this value to params.yaml and to Git", next_step)
    found = _fetch(arguments, _node_)
    if isinstance(found, hizo.Fields):
        return DictConfig({name: _text(value) for name, value in found.items()})
    if isinstance(_node_, ValueNode) and _is_only_reveal(str(_node_._value())):
        with contextlib.suppress(ValidationError):  # this error quotes the value
            _node_.validate_and_convert(_text(found))
            return _text(found)
        raise hizo.Invalid("INVALID", f"{found.name} does not have the type of this setting", "correct the type or the value")
    return _text(found)


def _is_only_reveal(text: str) -> bool:
    return text.startswith("${hizo.reveal:") and text.endswith("}") and text.count("${hizo") == 1


def _text(secret: hizo.Secret) -> str:
    # After OmegaConf.resolve, OmegaConf would evaluate such a value, or quote it in an error.
    if "${" in (text := secret.reveal()) or text.lstrip("\\") == "???":
        message = f"OmegaConf would take {secret.name} for an interpolation or a missing value"
        raise hizo.Invalid("INVALID", message, "use the resolver hizo for it")
    return text


def _represent(dumper: Any, secret: hizo.Secret) -> Any:
    """Makes OmegaConf.to_yaml and OmegaConf.save write a Secret as the interpolation that gives it."""
    if not (reference := secret._reference):
        raise TypeError(f"{secret!r} has no reference and can't be saved: use ${{hizo:'VAULT/PATH#FIELD'}}")
    name = f"'{secret.name}'," if reference.startswith("hizo:v1:") else ""
    return dumper.represent_data(f"${{hizo:{name}'{reference.removeprefix('hizo://')}'}}")


get_omega_conf_dumper().add_multi_representer(hizo.Secret, _represent)

RESOLVERS: dict[str, Callable[..., object]] = {"hizo": _secret, "hizo.reveal": _reveal}
"""The resolvers by name, as Kedro's `custom_resolvers` takes them."""


def register() -> None:
    """Registers RESOLVERS in this process, replacing any of the same names. It is idempotent."""
    # OmegaConf 2.4 deprecates register_new_resolver. Before 2.4, register_resolver is a different, older function.
    renamed = "replace" in signature(OmegaConf.register_resolver).parameters
    add: Callable[..., None] = OmegaConf.register_resolver if renamed else OmegaConf.register_new_resolver
    for name, resolver in RESOLVERS.items():
        add(name, resolver, replace=True)

"""Values that cannot be printed by accident."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any, ClassVar, NoReturn

from ._errors import Invalid, MissingField

# Functions that are told each value that leaves a Secret. There are none until mask() is called.
on_reveal: list[Callable[[bytes], None]] = []
# The secret values that this package has put into os.environ, by name. mask() never forgets them.
exported: dict[str, bytes] = {}


class Origin:
    """A call of a client's method that fetches values again. It pickles without the result."""

    def __init__(self, client: object, method: str, *args: str) -> None:
        self._call = client, method, *args
        self._results: list[Any] = []

    def fetch(self) -> Any:
        """Makes the call on first use. Secrets that share an Origin therefore have one version."""
        if not self._results:
            client, method, *args = self._call
            self._results.append(getattr(client, str(method))(*args))
        return self._results[0]

    def __reduce__(self) -> tuple[object, ...]:
        return Origin, self._call


class Secret:
    """One value. Only reveal() and reveal_bytes() expose it.

    str() and repr() return the name and the version. Formatting raises TypeError, because a masked
    password in a URL would only cause a confusing login failure.

    A pickle holds the reference or the ciphertext, and the client (see Client), but never the value.
    The unpickled Secret fetches its value on first use, which can raise the errors of Client.get.
    It gets the current version, unless the reference names one. Pickling a Secret that did not come
    from Hizo, a dotenv file or an environment variable raises TypeError. So does a value of a dotenv
    file that expands an inherited variable, which another process could not compute again.

    It is a pydantic type; see docs/guides/python-settings.md.

    Attributes:
        name: "VAULT/PATH#FIELD", or the name of a variable.
    """

    __slots__ = ("_key", "_origin", "_reference", "_value", "_version", "name")

    # Turns (field name, text) of a pydantic model into a Secret. _client sets it.
    _from_setting: ClassVar[Callable[[str, str], Secret]]

    def __init__(self, name: str, version: int, value: bytes) -> None:
        self.name = name
        self._version = version
        self._value: Callable[[], bytes] | None = lambda: value  # debuggers and error reporters print attributes
        self._origin: Origin | None = None
        self._key = ""  # selects this Secret from the result of _origin, if that is a mapping
        self._reference = ""  # "hizo://..." or "hizo:v1:...", if one of them gives the value

    def _bound(self, origin: Origin, key: str = "", reference: str = "") -> Secret:
        """Returns a copy that pickles as origin."""
        copy = _restore(self.name, origin, key, reference, type(self))
        copy._version, copy._value = self._version, self._value
        return copy

    def _load(self) -> bytes:
        if self._value is None:
            assert self._origin
            result = self._origin.fetch()
            if self._key and self._key not in result:
                next_step = "give it the pipeline and the environment of the sender"
                raise MissingField("NOT_FOUND", f"this process cannot get {self.name}", next_step)
            secret: Secret = result[self._key] if self._key else result
            self._version, self._value = secret._version, secret._value
            return secret._load()
        return self._value()

    @property
    def version(self) -> int:
        """The secret's version, from 1; 0 for values without one, such as encrypted variables."""
        self._load()
        return self._version

    def reveal(self) -> str:
        """Returns the value as text. Raises Invalid if it is not UTF-8."""
        try:
            return self.reveal_bytes().decode()
        except UnicodeDecodeError:
            pass  # this error holds the value, so it must not become the context of ours
        raise Invalid("NOT_TEXT", f"{self.name} is not UTF-8", "use reveal_bytes()")

    def reveal_bytes(self) -> bytes:
        """Returns the value as it is stored."""
        value = self._load()
        for observer in on_reveal:
            observer(value)
        return value

    def __repr__(self) -> str:
        return f"<secret {self.name}@{self._version}>" if self._version else f"<secret {self.name}>"

    def __str__(self) -> str:
        # OmegaConf calls str() for a longer string and for a setting of type str, and has no hook for either.
        if sys._getframe().f_back and sys._getframe(1).f_globals.get("__name__") in _CONVERTERS:
            next_step = "give the secret a setting of its own, of type Any, and build the string where the program uses it"
            raise Invalid("INVALID", f"the name of {self!r} would take the place of its value in a string", next_step)
        return repr(self)

    def __format__(self, spec: str) -> NoReturn:
        raise TypeError(f"{self!r} can't be formatted: pass the Secret itself to the code that needs it, or use !r for its name")

    def __reduce__(self) -> tuple[object, ...]:
        if not self._origin:
            raise TypeError(f"{self!r} has no reference and can't be pickled: store it in Hizo, and use hizo.get()")
        return _restore, (self.name, self._origin, self._key, self._reference, type(self))

    def __copy__(self) -> Secret:
        return self

    def __deepcopy__(self, memo: object) -> Secret:
        return self

    @classmethod
    def __get_pydantic_core_schema__(cls, source: object, handler: object) -> Any:
        from pydantic_core import core_schema

        text = core_schema.str_schema()
        dump = core_schema.plain_serializer_function_ser_schema(_dump, info_arg=True)
        validate = core_schema.with_info_plain_validator_function(_validate)
        return core_schema.json_or_python_schema(core_schema.chain_schema([text, validate]), validate, serialization=dump)

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: object, handler: object) -> dict[str, str]:
        return {"type": "string", "format": "password"}


_CONVERTERS = "omegaconf.nodes", "omegaconf.grammar_visitor"


class Plain(Secret):
    """A literal value of a dotenv file that does not look like a credential, such as DEBUG=true. It is not masked."""

    __slots__ = ()

    def reveal_bytes(self) -> bytes:
        return self._load()


def _restore(name: str, origin: Origin, key: str, reference: str, kind: type[Secret]) -> Secret:
    """Stored pickles name this function, so its name and arguments must stay."""
    secret = kind(name, 0, b"")
    secret._value, secret._origin, secret._key, secret._reference = None, origin, key, reference
    return secret


def _validate(value: Any, info: Any) -> Secret:
    name = getattr(info, "field_name", None) or "value"
    value = getattr(value, "_hizo_secret", value)  # a text of HizoSettingsSource
    if hasattr(value, "get_secret_value"):
        value = value.get_secret_value()
    if isinstance(value, Secret):
        return value
    if isinstance(value, str):
        return Secret._from_setting(name, value)
    if isinstance(value, bytes):
        return Secret(name, 0, value)
    if value is None:
        raise ValueError("a secret is required")
    # pydantic would add the input to a ValueError.
    raise Invalid("INVALID", f"{name} is not a string", "write a reference, such as hizo://ml/db#password")


def _dump(secret: object, info: Any) -> object:
    if isinstance(secret, Secret) and info.mode == "json":
        return secret._reference or repr(secret)
    return secret


class Fields(Mapping[str, Secret]):
    """The granted fields of one version of a secret: a read-only mapping, sorted by field name.

    Looking up any other field raises MissingField. It pickles like a Secret, and fields that are
    pickled together get one version.

    Attributes:
        name: "VAULT/PATH".
    """

    def __init__(self, name: str, version: int, values: Mapping[str, bytes]) -> None:
        self.name = name
        self._version = version
        self._fields = {field: Secret(f"{name}#{field}", version, values[field]) for field in sorted(values)}

    def _bound(self, client: object, version: int = 0) -> Fields:
        """Returns a copy that pickles as a request for this version; 0 is the current one."""
        suffix = f"@{version}" if version else ""
        origin, copy = Origin(client, "fields", self.name + suffix), Fields(self.name, self._version, {})
        copy._fields = {key: value._bound(origin, key, f"hizo://{value.name}{suffix}") for key, value in self._fields.items()}
        return copy

    @property
    def version(self) -> int:
        """The secret's version, from 1."""
        return self._version or next((secret.version for secret in self._fields.values()), 0)

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_version": 0}

    def __getitem__(self, field: str) -> Secret:
        if field not in self._fields:
            message = f"{self.name} has no field {field} that this identity may have"
            raise MissingField("NOT_FOUND", message, f"ask for a grant, or use one of: {', '.join(self)}")
        return self._fields[field]

    def __iter__(self) -> Iterator[str]:
        return iter(self._fields)

    def __len__(self) -> int:
        return len(self._fields)

    def __repr__(self) -> str:
        return f"<secret {self.name}{f'@{self._version}' if self._version else ''}: {', '.join(self)}>"

"""Values that cannot be printed by accident."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NoReturn

from ._errors import Invalid, MissingField


class Secret:
    """One value. Only reveal() and reveal_bytes() expose it.

    str() and repr() return the name and the version. Formatting raises TypeError, because a masked
    password in a URL would only cause a confusing login failure. Pickling raises TypeError too.

    Attributes:
        name: "VAULT/PATH#FIELD", or the name of a variable.
        version: The secret's version, from 1; 0 for values without one, such as encrypted
            variables.
    """

    __slots__ = ("_value", "name", "version")

    def __init__(self, name: str, version: int, value: bytes) -> None:
        self.name = name
        self.version = version
        self._value: Callable[[], bytes] = lambda: value  # debuggers and error reporters print attributes

    def reveal(self) -> str:
        """Returns the value as text. Raises Invalid if it is not UTF-8."""
        try:
            return self._value().decode()
        except UnicodeDecodeError:
            pass  # this error holds the value, so it must not become the context of ours
        raise Invalid("NOT_TEXT", f"{self.name} is not UTF-8", "use reveal_bytes()")

    def reveal_bytes(self) -> bytes:
        """Returns the value as it is stored."""
        return self._value()

    def __repr__(self) -> str:
        return f"<secret {self.name}@{self.version}>" if self.version else f"<secret {self.name}>"

    def __format__(self, spec: str) -> NoReturn:
        raise TypeError(f"{self!r} can't be formatted: use .reveal() for its value, or !r for its name")

    def __getstate__(self) -> NoReturn:
        raise TypeError(f"{self!r} can't be pickled: pass its name, and call hizo.get() in the other process")

    def __copy__(self) -> Secret:
        return self

    def __deepcopy__(self, memo: object) -> Secret:
        return self


class Fields(Mapping[str, Secret]):
    """The granted fields of one version of a secret: a read-only mapping, sorted by field name.

    Looking up any other field raises MissingField.

    Attributes:
        name: "VAULT/PATH".
        version: The secret's version, from 1.
    """

    def __init__(self, name: str, version: int, values: Mapping[str, bytes]) -> None:
        self.name = name
        self.version = version
        self._fields = {field: Secret(f"{name}#{field}", version, values[field]) for field in sorted(values)}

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
        return f"<secret {self.name}@{self.version}: {', '.join(self)}>"

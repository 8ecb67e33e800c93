"""Texts with references in braces, such as postgres://app:{hizo://ml/db#password}@db/iris.

The rules are those of api/name/quoting.go, and a test compares the results with `hizo run`.
"""

import re
from collections.abc import Callable
from urllib.parse import quote

from ._errors import Invalid
from ._secret import Secret

_BRACED = re.compile(r"\{(hizo(?:-lease)?://[^{}|]*)(?:\|([^{}]*))?\}")
_ALMOST_BRACED = re.compile(r"(?i)\{hizo[\w-]*(:/|//|:[\w.-]+/)")


def _has_reference(text: str) -> bool:
    return "hizo://" in text or "hizo-lease://" in text or "hizo-connect://" in text


def references(text: str) -> list[str]:
    """Returns the references to secrets that fill() asks for."""
    found = [text] if text.startswith("hizo://") else [match[1] for match in _BRACED.finditer(text)]
    return [reference for reference in found if reference.startswith("hizo://")]


def fill(variable: str, text: str, get: Callable[[str], Secret]) -> Secret:
    """Replaces the references from left to right, and quotes each value for its position in the text."""
    if "hizo-lease://" in text:
        raise Invalid("UNSUPPORTED", f"{variable} refers to a lease", "get it from `hizo run`, or as a variable of `hizo agent`")
    if "hizo-connect://" in text:
        raise Invalid(
            "UNSUPPORTED", f"{variable} refers to an upstream", "start the program with `hizo run`, which is its broker"
        )
    if text.startswith("hizo://"):
        return get(text)
    if "hizo:v1:" in text[1:]:
        next_step = "encrypt the whole text, or give it a variable of its own and write ${NAME} in an env file"
        raise Invalid("INVALID", f"an encrypted variable would stay unresolved inside of a text in {variable}", next_step)
    if _has_reference(_outline(text)) or (_has_reference(text) and ("${hizo" in text or _ALMOST_BRACED.search(_outline(text)))):
        raise Invalid("INVALID", f"a reference in {variable} would stay unresolved", "write it as {hizo://VAULT/PATH#FIELD}")

    def replace(match: re.Match[str]) -> str:
        if match[2] is None:
            return _quoting_at(_outline(text[: match.start()]), _outline(text[match.end() :]))(get(match[1]).reveal())
        if match[2] not in _QUOTINGS:
            raise Invalid("INVALID", f"{variable} names an unknown quoting", f"use one of: {', '.join(_QUOTINGS)}")
        return _QUOTINGS[match[2]](get(match[1]).reveal())

    return Secret(variable, 0, _BRACED.sub(replace, text).encode())


def _outline(text: str) -> str:
    return _BRACED.sub("x", text)


def _quoting_at(before: str, after: str) -> Callable[[str], str]:
    def inside(mark: str) -> bool:
        return re.sub(r"\\.", "", before).count(mark) % 2 == 1

    if re.search(r'://[^\s"/?#]*\Z', before) and not re.match(r'[^\s"/?#]*@', after):
        return lambda hosts: quote(hosts, safe=":,[]")
    if re.search(r'://[^\s"]*\Z', before):
        return _QUOTINGS["url"]
    if re.match(r'\s*[{\[][\s{\[]*"', before):
        return _json if inside('"') else _QUOTINGS["json"]
    if not re.fullmatch(r"\s*(host|hostaddr|port|dbname|user|password|service|sslmode)\s*=[^;&]*", before + after):
        return _QUOTINGS["raw"]
    if inside("'"):
        return lambda value: _backslashed(value, "'")
    if before.rstrip().endswith("=") and after[:1] in ("", " "):
        return _QUOTINGS["libpq"]
    return lambda value: _backslashed(value, "' \t\n\v\f\r")


def _backslashed(value: str, special: str) -> str:
    return "".join("\\" + c if c == "\\" or c in special else c for c in value)


def _json(value: str) -> str:
    return "".join(f"\\u{ord(c):04X}" if c < " " else c for c in _backslashed(value, '"'))


def _pgpass(value: str) -> str:
    if re.search("[\r\n\0]", value):
        raise Invalid("INVALID", "a .pgpass file can't hold a line break or a NUL byte", "store another value")
    return _backslashed(value, ":")


_QUOTINGS: dict[str, Callable[[str], str]] = {
    "raw": str,
    "url": lambda value: quote(value, safe=""),
    "json": lambda value: f'"{_json(value)}"',
    "libpq": lambda value: "'" + _backslashed(value, "'") + "'",
    "pgpass": _pgpass,
    "shell": lambda value: "'" + value.replace("'", "'\\''") + "'",
}

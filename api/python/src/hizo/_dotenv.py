"""Reads environment files as `hizo run --env-file` does (cmd/hizo/internal/dotenv)."""

import os
import re

from ._errors import Invalid

_LINE = re.compile(
    r"""[ \t]* (?: (?:export[ \t]+)? (?P<name>[A-Za-z_][A-Za-z0-9_]*) [ \t]*=[ \t]*
                   (?: '(?P<single>[^']*)' | "(?P<double>(?:[^"\\]|\\.)*)" | (?P<plain>[^'"\# \t\n][^\n]*) )? [ \t]* )?
        (?:\#[^\n]*)? (?:\n|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$", "`": "`"}

# These variables decide which code runs. The list is that of ReservedVariable in api/name.
RESERVED = re.compile(
    "PATH|HOME|SHELL|IFS|ENV|BASH_ENV|PROMPT_COMMAND|GCONV_PATH|PYTHON(PATH|STARTUP|HOME|USERBASE)|NODE_(OPTIONS|PATH)"
    "|PERL(5LIB|LIB|5OPT|5DB)|RUBY(OPT|LIB)|LUA_INIT|(JAVA_TOOL|JDK_JAVA|_JAVA)_OPTIONS|CLASSPATH"
    "|GIT_(SSH|SSH_COMMAND|EXEC_PATH|CONFIG_COUNT|CONFIG_GLOBAL)|(LD|LC|DYLD|HIZO)_.*",
    re.IGNORECASE if os.name == "nt" else 0,
)


def read(path: str | os.PathLike[str]) -> dict[str, str]:
    """Returns the variables of a file. Errors name a line, and repeat no value."""
    with open(path, "rb") as file:
        text = file.read().decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n")
    variables: dict[str, str] = {}
    at = 0

    def mistake(what: str, next_step: str) -> Invalid:
        line = text.count("\n", 0, at) + 1
        return Invalid("INVALID", f"{path}, line {line}: {what}", next_step)

    while at < len(text):
        match = _LINE.match(text, at)
        if not match or re.search("[\udc80-\udcff]", match[0]):
            raise mistake("this is not NAME=VALUE in UTF-8", "check the name and the quotes")
        if name := match["name"]:
            if name in variables:
                raise mistake(f"{name} is set a second time", "remove one of the lines")
            if RESERVED.fullmatch(name):
                raise mistake(f"{name} decides which code runs or which cluster is asked", "set it outside of this file")
            variables[name] = _value(match)
        at = match.end()
    return variables


def _value(match: re.Match[str]) -> str:
    if match["double"]:
        return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), match["double"])
    return match["single"] or re.sub(r"[ \t]#.*", "", match["plain"] or "").rstrip(" \t")

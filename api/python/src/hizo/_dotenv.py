"""Reads environment files as `hizo run --env-file` does.

The rules, and the reasons for them, are in api/dotenv. A differential test compares both readers with
python-dotenv, Docker Compose and bash. Errors and warnings name lines and variables, but never quote a value.
"""

import base64
import os
import re
import warnings
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from ._errors import Invalid
from ._reserved import is_reserved
from ._secret import Plain, Secret

_MAX_EXPANDED = 4 << 20  # characters in all values
_MAX_NESTING = 8
_STATEMENT = re.compile(
    r"""(?P<indent>[^\S\n]*(?![^\S\n])) (?P<export>export[ \t][^\S\n]*)? (?P<name>[\w.\[\]-]*)
        (?: (?P<before>[^\S\n]*) = (?P<after>[^\S\n]*(?![^\S\n]))
            (?: '(?P<single>(?:[^'\\]|\\.)*)' | "(?P<double>(?:[^"\\]|\\.)*)"
              | (?=['"]) (?P<shell>(?:'[^']*'|\\['\\]|"'")+)
              | (?<=\s)(?=\#) | (?P<plain>[^'"\s](?:[^\S\n]*[^\s\#]|\#)*) )? )?
        (?P<gap>[^\S\n]*) (?P<comment>\#[^\n]*)? (?:\n|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_NAME = "[A-Za-z_][A-Za-z0-9_]*"
_TOKEN = re.compile(
    rf"\$\{{(?P<braced>{_NAME})(?:(?P<operator>:?[-+?])|(?=\}}))|\$(?P<bare>{_NAME})|\$\$(?!\{{)|\\.|[^$\\]+|.", re.DOTALL
)
_ESCAPES = dict(zip('abfnrtv$"\\', '\a\b\f\n\r\t\v$"\\', strict=True))
_SET_BY_BASH = re.compile(
    "_|E?UID|PPID|GROUPS|S?RANDOM|SECONDS|LINENO|SHELLOPTS|BASH(OPTS|PID)|EPOCH(SECONDS|REALTIME)|HISTCMD|DIRSTACK|PIPESTATUS"
)
_DEFAULT_IN_BASH = re.compile(
    "BASH(_.*)?|COMP_WORDBREAKS|HOSTNAME|(HOST|MACH|OS)TYPE|IFS|OPT(ERR|IND)|PATH|PS4|PWD|SHELL|SHLVL|TERM"
)
_LOGIN_NAME = re.compile(r"HIZO_\w*(TOKEN|SECRET_ID)(_FILE)?|ACTIONS_ID_TOKEN_REQUEST_(URL|TOKEN)|SPIFFE_ENDPOINT_SOCKET")
_BEARERS = "ACTIONS_ID_TOKEN_REQUEST_TOKEN", "IDENTITY_HEADER", "MSI_SECRET", "AWS_CONTAINER_AUTHORIZATION_TOKEN"
_LOGIN_VALUE = re.compile(r"hizo[sel]?_[0-9A-Za-z]{49}")
_REFERENCE = re.compile("hizo(?:-lease|-connect)?://|hizo:v1:")
_MISTYPED = re.compile(r"(?i)(?<!\$\{)hizo([\w-]*://|[-_]?connect:/|([-_]?lease)?(:/*|//)[\w.-]+/[\w./-]+#)\w")
# Literal values that are masked. The conditions are those of Credentials in cmd/hizo/internal/mask.
_CREDENTIAL_NAME = re.compile("pass|pwd|secret|token$|key$|credential|signature|^(pw|pin|sig|auth|code)$", re.IGNORECASE)
_URL_WITH_PASSWORD = re.compile(r"://[^\s:/?#]*:[^\s/]+@")
_UNRESOLVED = "\0unresolved"  # the value of a reference or an encrypted variable that was not fetched

_WINDOWS = "the file has carriage returns or a byte order mark, which bash reads as text"
_TWICE = "the name is set a second time, and the last value counts"
_NO_VALUE = "the line has no '=' and is skipped"
_BAD_NAME = "bash cannot set a variable of this name"
_SPACE = "bash or Docker Compose reads the white space here differently"
_UNQUOTED = "the value is read as written, but bash interprets some of its characters"
_ESCAPE = "python-dotenv, Docker Compose and bash differ on a backslash, quote or backtick here"
_DOLLAR = "a '$' is kept as text, but python-dotenv, Docker Compose or bash expands it"
_SINGLE = "${…} in single quotes is kept as text, but python-dotenv expands it"
_FORM = "a variable is expanded, but python-dotenv, Docker Compose and bash differ on this form"
_BASH = "the value uses a variable that bash sets itself, so bash reads it differently"
_UNSET = "the value uses a variable that is not set, which expands to nothing"
_TYPO = "the value looks like a reference, but is kept as text: write hizo://VAULT/PATH#FIELD"
_SHADOW = (
    "the value uses a variable from an earlier line, "
    "but python-dotenv and Docker Compose would use the different one in the environment"
)

# What other tools write in place of values, and the command that prints the real ones. The full lists are in
# api/secretfile/foreign.go.
_FOREIGN_FILES = {
    rb"\A\s*\$ANSIBLE_VAULT;": "ansible-vault view FILE",
    rb"\A\x00GITCRYPT\x00": "git-crypt unlock && cat FILE",
    rb"\A(age-encryption\.org/v|\s*-----BEGIN AGE ENCRYPTED)": "age -d -i KEY_FILE FILE",
    rb"\A(\s*-----BEGIN PGP MESSAGE|[\x84\x85\x8c\xc1]|\xc3[^\x80-\xbf])": "gpg -d FILE",
    rb"\ASalted__": "openssl enc -d -aes-256-cbc -pbkdf2 -in FILE",
    rb"\AU2FsdGVkX1": "openssl enc -d -a -aes-256-cbc -pbkdf2 -in FILE",
    rb"\A[\w+/=]+--[\w+/]{16}--[\w+/]{22}==\s*\Z": "bin/rails encrypted:show FILE",
    rb'(?m)^DOTENV_VAULT(="?vlt_|_\w+="?[\w+/]{38})': 'npx dotenv-vault decrypt "$DOTENV_KEY"',
    rb'mac"?\s*[:=]\s*"?ENC\[AES256_GCM,': "sops -d FILE",
}
_FOREIGN_VALUES = {
    r"^ENC\[AES256_GCM,data:": "sops -d FILE",
    r"^encrypted:[\w+/]{100}": "dotenvx decrypt --stdout -f FILE",
    r"^EJ\[\d:": "ejson decrypt FILE",
    r"""(^|[\s{(="'])op://[^/]+/""": "op inject -i FILE",
    r"ref\+[a-z0-9]+://": "vals flatten -f FILE",
    r"^(ENC\[(PKCS7|GPG|KMS),|ENC\([\w+/=]{16,}\)$|\{cipher\}|\$ANSIBLE_VAULT;|-----BEGIN (AGE ENCRYPTED|PGP MESSAGE))": "",
    r"^(YWdlLWVuY3J5cHRpb24ub3Jn|v1:[\w+/]{16}:[\w+/]{22}|vault:v\d+:[\w+/]{22}|@Microsoft\.KeyVault\()": "",
    r"^((\$\{)?(sm|berglas)://|(>>)?(vault|bao):[\w/.-]+#\w|(keeper|pass)://[^/]+/)": "",
    r"\{\{resolve:(secretsmanager|ssm|ssm-secure):|<path:[^>#]+#[^>]+>": "",
    r"^(U2FsdGVkX1[\w+/]{12}|AQICAH[\w+/]{22})|\{\{\s*secrets/[^/}]+/[^}]+\}\}": "",
    r"^arn:aws[\w-]*:secretsmanager:[\w-]*:\d*:secret(:[^:]*){4}$": "",
}


class Variable(NamedTuple):
    """One assignment. `literal` is `value` with a NUL in place of each text that came from another variable."""

    name: str
    value: str
    literal: str
    missing: str  # a variable that the value requires with ${NAME:?} and that is not set, or ""


def load(
    path: str | os.PathLike[str], fetch: Callable[[Mapping[str, str]], dict[str, Secret]], unset: Collection[str] = ()
) -> tuple[dict[str, Secret], set[str]]:
    """Returns the variables of a file, and the names of those that depend on an inherited variable.

    `fetch` resolves the references and encrypted variables, by name. Inherited variables in `unset` are ignored.

    The file is parsed twice: to find what to fetch, and to compute the other values from the results. Only references
    that are written in the file are resolved. Text that is expanded into a value never adds one.
    """
    with open(path, "rb") as file:
        data = file.read()
    for marker, command in _FOREIGN_FILES.items():
        if re.search(marker, data.removeprefix(b"\xef\xbb\xbf")):
            raise _foreign(f"{path} is encrypted", command)
    text = data.decode("utf-8", "surrogateescape")
    env = {
        name: _UNRESOLVED if _REFERENCE.search(value) else value
        for name, value in os.environ.items()
        if name not in unset and not _is_login(name, value)
    }
    assignments: list[Variable] = []

    def find(v: Variable) -> str:
        assignments.append(v)
        if is_reserved(v.name.upper() if os.name == "nt" else v.name):
            raise first.mistake(f"{v.name} decides which code runs or which cluster is asked", "set it outside of this file")
        if _REFERENCE.search(v.literal):
            _check(first, v)
            return ""
        for marker, command in _FOREIGN_VALUES.items():
            if re.search(marker, v.value):
                raise _foreign(f"{path}: {v.name} holds ciphertext or a reference of another tool", command)
        return v.value

    first = Parser(path, env)
    first.parse(text, find)
    last = {v.name: (number, v) for number, v in enumerate(assignments)}
    variables = fetch({name: v.value for name, (_, v) in last.items() if _REFERENCE.search(v.literal)})
    numbers = iter(range(len(assignments)))

    def compute(v: Variable) -> str:
        number, final = last[v.name]
        wanted = _REFERENCE.search(v.literal)
        if next(numbers) != number and not v.missing:
            return _UNRESOLVED if wanted else v.value
        _check(second, v)
        if not wanted and v.name not in variables:
            kind = Secret if _CREDENTIAL_NAME.search(v.name) or _URL_WITH_PASSWORD.search(v.value) else Plain
            variables[v.name] = kind(v.name, 0, v.value.encode(errors="surrogateescape"))
        elif v != final:
            what = f"{v.name} has a reference and also expands a value from the cluster"
            raise second.mistake(what, "write both as references in braces, or both as ${NAME}")
        return variables[v.name].reveal_bytes().decode(errors="surrogateescape")

    second = Parser(path, env)
    second.parse(text, compute)
    for reason, places in second.warnings.items():
        warnings.warn(f"{path}: {', '.join(places)}: {reason}", stacklevel=4)
    return {name: variables[name] for name in last}, second.dependent


def _is_login(name: str, value: str) -> bool:
    """Login credentials are never expanded, or a file could copy them into a URL. The rules are those of Expandable."""
    copied = value.strip() and any(value.strip() == os.environ.get(bearer, "").strip() for bearer in _BEARERS)
    if _LOGIN_NAME.fullmatch(name) or _LOGIN_VALUE.search(value) or copied:
        return True
    claims = [part for part in value.split(".")[1:-1] if re.fullmatch(r"[\w-]+", part, re.ASCII) and len(part) % 4 != 1]
    return any(b'"hizo:' in base64.urlsafe_b64decode(part + "==") for part in claims)


def _check(parser: "Parser", v: Variable) -> None:
    """Raises Invalid if the value lacks a required variable, or has a reference that the file does not spell."""
    if v.missing:
        raise parser.mistake(f"{v.name} requires the variable {v.missing}", "set it")
    if _UNRESOLVED in v.value or len(_REFERENCE.findall(v.value)) != len(_REFERENCE.findall(v.literal)):
        what = f"{v.name} expands a reference or an encrypted variable that is inherited or replaced later"
        raise parser.mistake(what, "set it once, in the file")


def _foreign(what: str, command: str) -> Invalid:
    if not command:
        return Invalid("INVALID", what, "store the value with `hizo secret set`, and write a reference to it")
    return Invalid("INVALID", what, f"import the real values with `{command} | hizo secret import VAULT/PATH -`")


class Parser:
    """Parses one file. ${NAME} expands to the variable of an earlier line, or else to env[NAME]."""

    def __init__(self, path: str | os.PathLike[str], env: Mapping[str, str]) -> None:
        self.variables: dict[str, str] = {}
        self.warnings: dict[str, list[str]] = {}  # up to five lines for each reason
        self.dependent: set[str] = set()  # the variables that depend on one in env, also through an earlier line
        self._path, self._env, self._depends = path, env, False
        self._line, self._name, self._missing, self._expanded = 1, "", "", 0
        self._place = "line 1"  # formatted once per line, which can have a long name and many warnings
        self._parts: list[tuple[str, str]] = []  # the pieces of Variable.value and Variable.literal

    def mistake(self, what: str, next_step: str) -> Invalid:
        """Returns an error for the current line."""
        return Invalid("INVALID", f"{self._path}, line {self._line}: {what}", next_step)

    def parse(self, text: str, resolve: Callable[[Variable], str]) -> None:
        """Calls resolve for each assignment, and stores the result in self.variables."""
        self._warn(_WINDOWS, text.startswith("\ufeff") or "\r" in text)
        text, at = text.removeprefix("\ufeff").replace("\r\n", "\n"), 0
        while at < len(text):
            match = _STATEMENT.match(text, at)
            assigns = match is not None and match["after"] is not None
            bad_name = match and assigns and not re.fullmatch("[A-Za-z0-9_.-]+", match["name"])
            if not match or bad_name or re.search("[\udc80-\udcff]", match[0]):
                raise self.mistake("this is not NAME=VALUE in UTF-8", "check the name and the quotes")
            if "\0" in match[0]:
                raise self.mistake("there is a NUL byte, which no variable can hold", "remove it")
            self._name, self._missing, self._parts = match["name"] if assigns else "", "", []
            self._place = f"line {self._line} ({self._name})" if self._name else f"line {self._line}"
            self._depends = False
            self._warn(_SPACE, re.search(r"[^\S \t]", "".join(match[g] or "" for g in ("indent", "export", "after", "gap"))))
            if assigns:
                self._value(match)
                self._warn(_TWICE, self._name in self.variables)
                value, literal = ("".join(part[i] for part in self._parts) for i in (0, 1))
                self._warn(_TYPO, _MISTYPED.search(literal) and not _REFERENCE.search(literal))
                self.variables[self._name] = resolve(Variable(self._name, value, literal, self._missing))
                (self.dependent.add if self._depends else self.dependent.discard)(self._name)
            else:
                self._warn(_NO_VALUE, match["name"] or match["export"])
            self._line, at = self._line + match[0].count("\n"), match.end()

    def _warn(self, reason: str, condition: object = True) -> None:
        if condition:
            places = self.warnings.setdefault(reason, [])
            if len(places) <= 5 and self._place not in places:
                places.append(self._place if len(places) < 5 else "and more")

    def _add(self, text: str) -> None:
        self._parts.append((text, text))

    def _value(self, match: re.Match[str]) -> None:
        self._warn(_BAD_NAME, not re.fullmatch(_NAME, self._name) or _SET_BY_BASH.fullmatch(self._name))
        self._warn(_SPACE, match["before"] or (match["after"] and match[0][match.end("after") - match.start() :].strip("\n")))
        if plain := match["plain"]:
            self._warn(_SPACE, match["comment"] and not match["gap"].endswith(" "))
            self._warn(_UNQUOTED, re.search(r"""[\s\x00-\x1f\x7f-\x9f\\'"`;&|<>()]|(^|:)~""", plain))
            self._warn(_UNQUOTED, match["export"] and "{" in plain and ("," in plain or ".." in plain))
            return self._expand(plain, quoted=False, depth=0)
        self._warn(_SPACE, match["comment"] and not match["gap"])
        if single := match["single"]:
            self._warn(_ESCAPE, "\\\\" in single or "\\'" in single)
            self._warn(_SINGLE, "${" in single)
            self._add(single.replace("\\'", "'"))
        elif shell := match["shell"]:
            self._warn(_ESCAPE)
            self._add(re.sub(r"""'([^']*)'|\\(.)|"(')\"""", lambda piece: piece[1] or piece[2] or piece[3] or "", shell))
        return self._expand(match["double"] or "", quoted=True, depth=0)

    def _lookup(self, name: str) -> str | None:
        outer = self._env.get(name.upper() if os.name == "nt" else name)
        value = self.variables.get(name, outer)
        self._depends |= name in self.dependent if name in self.variables else outer is not None
        self._warn(_BASH, _SET_BY_BASH.fullmatch(name) or (value is None and _DEFAULT_IN_BASH.fullmatch(name)))
        self._warn(_SHADOW, outer not in (None, value))
        return value

    def _substitute(self, value: str | None) -> None:
        if value:
            self._parts.append((value, "\0"))
            self._expanded += len(value)
        if self._expanded > _MAX_EXPANDED:
            raise self.mistake("the expanded values are too large", "shorten them")

    def _expand(self, text: str, *, quoted: bool, depth: int) -> None:
        if depth > _MAX_NESTING:
            raise self.mistake("${…} is nested too deeply", "use more variables")
        at = 0
        while token := _TOKEN.match(text, at):
            piece, at = token[0], token.end()
            if token["braced"]:
                if (end := _closing_brace(text, at)) < 0:
                    self._warn(_DOLLAR)
                    return self._add(text[token.start() :])
                self._braced(token["braced"], token["operator"] or "}", text[at:end], quoted=quoted, depth=depth)
                at = end + 1
            elif token["bare"] and (value := self._lookup(token["bare"])) is not None:
                self._warn(_FORM)
                self._substitute(value)
            elif piece[0] == "$":
                self._warn(_DOLLAR, len(piece) > 1 or re.match(r"[${0-9!#*?@(\[-]", text[at : at + 1]))
                self._add(piece)
            elif piece[0] != "\\":
                self._warn(_ESCAPE, quoted and "`" in piece)
                self._add(piece)
            elif quoted and len(piece) > 1:
                self._warn(_ESCAPE, piece[1] in "abfnrtv$'`0\n")
                self._add(_ESCAPES.get(piece[1], piece))
            else:
                self._add("\\")
                at = token.start() + 1
        return None

    def _braced(self, name: str, operator: str, word: str, *, quoted: bool, depth: int) -> None:
        value = self._lookup(name)
        self._warn(_FORM, operator != "}" and (operator != ":-" or value == "" or re.search(r"""[${'"\\~\n]""", word)))
        present = bool(value) if operator[0] == ":" else value is not None
        if operator[-1] == ("+" if present else "-"):
            self._expand(word, quoted=quoted, depth=depth + 1)
        elif operator[-1] == "?" and not present:
            self._missing = name
        else:
            self._warn(_UNSET, operator == "}" and value is None)
            self._substitute(value)


def _closing_brace(text: str, start: int) -> int:
    """Returns the index of the first "}" from start on that does not close a "${", or -1."""
    depth = 0
    for brace in re.compile(r"\$\{|\}").finditer(text, start):
        depth += -1 if brace[0] == "}" else 1
        if depth < 0:
            return brace.start()
    return -1

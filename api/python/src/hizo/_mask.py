"""Masks values inside the process, before a tool copies its output. See hizo.mask."""

from __future__ import annotations

import base64
import contextlib
import functools
import itertools
import json
import logging
import multiprocessing
import os
import re
import sys
import types
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from urllib.parse import quote, quote_plus, unquote

from ._agent import Run
from ._client import Client
from ._errors import Error, NotFound
from ._secret import exported, on_reveal

_REPLACEMENT = "****"
_MIN_LENGTH = 4  # characters; shorter values would match ordinary text
_MAX_REVEALED = 1024
_SETTING = re.compile(rb"\d\.\d{1,5}|\de-\d|true|false", re.IGNORECASE)  # masking it would destroy metrics
_AGENT_TIMEOUT = 3  # seconds
# What a terminal layout puts inside a value: color codes, white space and the borders of boxes.
_LAYOUT = re.compile(r"(?:\x1b\[[0-?]*[ -/]*[@-~]|[\s\u2500-\u257f])+")
_SECRET_KEY = re.compile("pass|pwd|secret|token|key|credential|auth(?!_(uri|provider))|sig", re.IGNORECASE)
_PUBLIC_KEY = re.compile(  # publicName in cmd/hizo/internal/mask
    r"(?i)(^|[_.-])(type|kind|(host|user|db)?name|host|server|port|user|database|"
    r"schema|engine|region|bucket|project|account|email|domain|id|ur[il]|endpoint|scopes?|version|sslmode)$"
)
_URL_PASSWORD = re.compile(r"://[^\s/:@]*:([^\s/]+)@|://([^\s/:@]{16,})@")
_PARAMETER = re.compile(r"([\w.-]+)=([^\s&;]+)")


def _parts(text: str) -> Iterator[str]:
    """Yields a value, and the secret parts of it if it is JSON, a URL or a connection string."""
    yield text
    found = [match[1] or match[2] for match in _URL_PASSWORD.finditer(text)]
    if len(text) < 1 << 13:  # the search is quadratic, and no URL is longer
        found += [match[2] for match in _PARAMETER.finditer(text) if _SECRET_KEY.search(match[1])]
    yield from (form for part in found for form in (part, unquote(part)))
    if text.lstrip().startswith(("{", "[")):
        with contextlib.suppress(ValueError, RecursionError):
            yield from _json_parts(json.loads(text))


def _json_parts(node: object, name: str = "") -> Iterator[str]:
    if isinstance(node, dict):
        for key, child in node.items():
            yield from _json_parts(child, key)
    elif isinstance(node, list):
        for child in node:
            yield from _json_parts(child, name)
    elif isinstance(node, str):
        named = _SECRET_KEY.search(name) and not name.endswith(("_uri", "_url"))
        yield from list(_parts(node))[0 if named or (len(node) >= 8 and not _PUBLIC_KEY.search(name)) else 1 :]


def _spellings(text: str) -> Iterator[str]:
    """Yields the forms in which a program may print a text."""
    data = text.encode(errors="surrogateescape" if not re.search("[\ud800-\udc7f\udd00-\udfff]", text) else "replace")
    yield text.replace("'", "''")  # single quotes in YAML and SQL
    yield from (text, *text.splitlines(), quote(data, safe=""), quote(data), quote_plus(data), data.hex(), data.hex().upper())
    yield from (quoted[1:-1] for quoted in (json.dumps(text), json.dumps(text, ensure_ascii=False), repr(text), repr(data)[1:]))
    yield json.dumps(text)[1:-1].replace("/", "\\/")  # as pandas and ujson write it
    for encode in base64.b64encode, base64.urlsafe_b64encode:
        yield encode(data).decode()
        for shift in range(3):  # inside a longer text, without the characters that depend on that text
            yield encode(bytes(shift) + data).decode()[(shift * 8 + 5) // 6 : (shift + len(data)) * 8 // 6]


def _patterns_of(value: bytes) -> set[str]:
    patterns = set()
    for part in _parts(value.decode(errors="surrogateescape")):
        for spelling in _spellings(part) if len(part) >= _MIN_LENGTH else ():
            if len(bare := _LAYOUT.sub("", spelling)) >= _MIN_LENGTH:
                # Up to 16 pieces of 32 characters or more, so that a truncated value is found too.
                count = min(max(len(bare) // 32, 1), 16)
                patterns |= {bare[len(bare) * i // count : len(bare) * (i + 1) // count] for i in range(count)}
    return patterns


class _Known:
    """The patterns of the known values. It takes no lock, so signal handlers and forks are safe."""

    def __init__(self) -> None:
        self.variables: dict[bytes, None] = {}  # they stay in the environment, so they never expire
        self.credentials: set[bytes] = set()  # masked even if they look like settings
        self._revealed: dict[bytes, int] = {}  # when each value was last revealed
        self._clock = itertools.count()
        self._state: tuple[dict[bytes, set[str]], list[str], int] = {}, [], 0

    def add(self, value: bytes) -> None:
        """Adds a value that left a Secret, and forgets the least recently revealed ones beyond the limit."""
        self._revealed[value] = next(self._clock)
        if len(self._revealed) > _MAX_REVEALED:
            revealed = self._revealed.copy()
            for old in sorted(revealed, key=revealed.__getitem__)[:-_MAX_REVEALED]:
                if self._revealed.get(old) == revealed[old]:  # another thread may have revealed it again
                    self._revealed.pop(old, None)

    def revealed(self) -> list[bytes]:
        """Returns the revealed values, the least recently revealed one first."""
        revealed = self._revealed.copy()
        return sorted(revealed, key=revealed.__getitem__)

    def patterns(self) -> tuple[list[str], int]:
        """Returns the patterns, and the length of the longest."""
        by_value, patterns, longest = self._state
        if by_value.keys() != (values := {*self._revealed, *self.variables, *exported.values()}):
            by_value = {value: by_value.get(value) or self._patterns_of(value) for value in values}
            patterns = list(set().union(*by_value.values()))
            longest = max(map(len, patterns), default=0)
            self._state = by_value, patterns, longest
        return patterns, longest

    def _patterns_of(self, value: bytes) -> set[str]:
        return set() if _SETTING.fullmatch(value) and value not in self.credentials else _patterns_of(value)


_known = _Known()


class _Filter:
    """Masks consecutive texts. It delays nothing, so a value is masked from the text that completes a pattern."""

    def __init__(self) -> None:
        self._before = ""

    def __call__(self, text: str) -> str:
        patterns, longest = _known.patterns()
        if not patterns:
            return text
        before = self._before
        bare = before + _LAYOUT.sub("", text)
        self._before = bare[-longest:]
        hidden: set[int] = set()
        for pattern in patterns:
            at = max(len(before) - len(pattern) + 1, 0) - 1
            while (at := bare.find(pattern, at + 1)) >= 0:
                hidden.update(range(at - len(before), at - len(before) + len(pattern)))
        if not hidden:
            return text
        out, position = [], 0
        for index, run in enumerate(re.split(f"({_LAYOUT.pattern})", text)):
            if index % 2:  # layout stays, except for the spaces of a value
                inside = position > 0 and {position - 1, position} <= hidden and not run.strip(" ")
                out.append("" if inside else run)
                continue
            for character in run:
                if position not in hidden:
                    out.append(character)
                elif position == 0 or position - 1 not in hidden:
                    out.append(_REPLACEMENT)
                position += 1
        return "".join(out)


def _masked(text: str) -> str:
    return _Filter()(text)


def _masking(write: Callable[[Any], Any]) -> Callable[[Any], Any]:
    mask = _Filter()

    def masked_write(data: Any) -> Any:
        if isinstance(data, str):
            safe: str | bytes = mask(data)
        elif isinstance(data, bytes | bytearray | memoryview):
            safe = mask(bytes(data).decode(errors="surrogateescape")).encode(errors="surrogateescape")
        else:
            return write(data)
        if safe == data:
            return write(data)
        write(safe)
        return len(data)

    return masked_write


class _Stream:
    """Masks what is written to a text or binary stream, and passes everything else on."""

    write: Callable[[Any], Any]

    def __init__(self, stream: Any) -> None:
        self._hizo_stream = stream
        self.write = lambda data: stream.write(data)

    def __setattr__(self, name: str, value: Any) -> None:
        # Tools such as Weights & Biases capture output by replacing `write`.
        if name == "write":
            vars(self)[name] = _masking(value)
        elif name in ("_hizo_stream", "flush", "writelines"):
            vars(self)[name] = value
        else:
            setattr(self._hizo_stream, name, value)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_hizo_stream"), name)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:  # programs check isinstance(sys.stdout, io.TextIOWrapper)
        return self._hizo_stream.__class__

    @functools.cached_property
    def buffer(self) -> _Stream:
        return _Stream(self._hizo_stream.buffer)

    def writelines(self, lines: Iterable[Any]) -> None:
        for line in lines:
            self.write(line)

    def __enter__(self) -> _Stream:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Sys(types.ModuleType):
    """The class of the module sys. It keeps the mask in front of a stream that a tool installs later."""

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("stdout", "stderr") and value is not None and type(value) is not _Stream:
            value = _Stream(value)
        super().__setattr__(name, value)


def _masked_object(value: object) -> object:
    """Returns value itself, unless its text has something to mask."""
    if value is None or isinstance(value, int | float):
        return value
    with contextlib.suppress(Exception):  # logging reports a broken __str__ itself
        if (safe := _masked(text := str(value))) != text:
            return safe
    return value


def _mask_record(record: logging.LogRecord, extra: Iterable[str]) -> None:
    if isinstance(record.args, tuple):  # some formatters need the arguments one by one
        record.args = tuple(map(_masked_object, record.args))
    with contextlib.suppress(Exception):  # logging reports a wrong format itself
        if (safe := _masked(message := record.getMessage())) != message:
            record.msg, record.args = safe, ()
    if isinstance(record.exc_info, tuple) and record.exc_info[0]:
        text = logging.Formatter().formatException(record.exc_info)
        if (safe := _masked(text)) != text:
            record.exc_info, record.exc_text = None, safe
    for name in "stack_info", *extra:
        setattr(record, name, _masked_object(getattr(record, name)))


_STANDARD = frozenset(vars(logging.LogRecord("", 0, "", 0, "", (), None)))


def _mask_logging() -> None:
    make = logging.Logger.makeRecord

    # A record factory would run before `extra` is added, and a logger's filter skips child loggers.
    @functools.wraps(make)
    def make_record(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = make(*args, **kwargs)
        _mask_record(record, vars(record).keys() - _STANDARD)
        return record

    logging.Logger.makeRecord = make_record  # type: ignore[method-assign]


class _ForWorkers:
    """Installs the mask, with the values known so far, in a worker that multiprocessing starts without a fork."""

    def __reduce__(self) -> tuple[object, ...]:
        return _start_worker, ([*_known.variables, *exported.values()], [*_known.credentials], _known.revealed())


def _start_worker(variables: list[bytes], credentials: list[bytes], revealed: list[bytes]) -> _ForWorkers:
    _known.credentials.update(credentials)
    _known.variables.update(dict.fromkeys(variables))
    for value in revealed:
        _known.add(value)
    _mask_output()
    return _ForWorkers()


def _mask_output() -> None:
    if not isinstance(sys, _Sys):
        sys.__class__ = _Sys
        sys.stdout, sys.stderr = sys.stdout, sys.stderr
        _mask_logging()
        on_reveal.append(_known.add)
        # multiprocessing has no public hook for new processes. It sends this dictionary to each one through
        # a pipe. The dictionary also holds the authentication key, which refuses any other pickling.
        multiprocessing.current_process()._config["hizo_mask"] = _ForWorkers()  # type: ignore[attr-defined]


def install() -> None:
    """Implements hizo.mask."""
    _mask_output()
    for name in os.environ.get("HIZO_MASK_VARIABLES", "").split():
        _known.credentials.add(value := os.fsencode(os.environ.get(name, "")))
        _known.variables[value] = None
    if agent := os.environ.get("HIZO_AGENT"):
        try:
            with Client(agent=agent, timeout=_AGENT_TIMEOUT) as client:
                transport = client._transport()
                served = transport.variables(files=True) if isinstance(transport, Run) else transport.variables()
                for secret in served.values():
                    _known.variables[secret.reveal_bytes()] = None
        except NotFound:
            pass  # there are no variables
        except Error as error:
            warnings.warn(f"hizo cannot mask the variables of this process: {error}", stacklevel=3)

"""Names of values. The cluster checks their characters; this module only takes them apart."""

from __future__ import annotations

import functools
from collections import namedtuple
from typing import TYPE_CHECKING

from . import _fork
from ._errors import Invalid

if TYPE_CHECKING:
    import re


# Since Python 3.14, typing.NamedTuple imports the ast module, which makes `import hizo` larger.
class Reference(namedtuple("Reference", "secret field version")):
    __slots__ = ()
    secret: str  # VAULT/PATH
    field: str  # "": all fields
    version: int  # 0: the current one


@functools.cache
def _pattern() -> re.Pattern[str]:
    with _fork.importing:  # late, so that `import hizo` costs little
        import re
    return re.compile(r"(?:hizo://)?([^/#@:\s]+/[^#@\s]+)(?:#([^#@*\s]+))?(?:@([1-9][0-9]{0,8}))?")


def parse(text: str) -> Reference:
    """Reads [hizo://]VAULT/PATH[#FIELD][@VERSION]."""
    match = _pattern().fullmatch(text)
    if not match:
        # The error does not repeat the text, which may be a secret that was passed by mistake.
        raise Invalid("INVALID", "this is not a reference", "write VAULT/PATH#FIELD, for example ml/db#password")
    return Reference(match[1], match[2] or "", int(match[3] or 0))


def parse_field(text: str) -> Reference:
    """Reads a reference that has to name a field."""
    reference = parse(text)
    if not reference.field:
        raise Invalid("INVALID", "the reference names no field", "add #FIELD, or get all fields with hizo.fields()")
    return reference

"""Names of values. The cluster checks their characters; this module only takes them apart."""

import re
from collections import namedtuple

from ._errors import Invalid


# Since Python 3.14, typing.NamedTuple imports the ast module, which takes `import hizo` above 3 MB.
class Reference(namedtuple("Reference", "secret field version")):
    __slots__ = ()
    secret: str  # VAULT/PATH
    field: str  # "": all fields
    version: int  # 0: the current one


def parse(text: str) -> Reference:
    """Reads [hizo://]VAULT/PATH[#FIELD][@VERSION]."""
    match = re.fullmatch(r"(?:hizo://)?([^/#@:\s]+/[^#@\s]+)(?:#([^#@*\s]+))?(?:@([1-9][0-9]{0,8}))?", text)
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

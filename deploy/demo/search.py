#!/usr/bin/env python3
"""Says for each file whether it holds one of the values on standard input, one value a line.

    search.py FILE... <VALUES
"""

import base64
import json
import sys
import urllib.parse
from pathlib import Path


def encodings(value):
    """Returns the value as it is, and in hex, UTF-16, UTF-32, JSON, a URL and base64 at any offset."""
    raw = value.encode()
    texts = value, raw.hex(), raw.hex().upper(), json.dumps(value)[1:-1], urllib.parse.quote(value, safe="")
    forms = {text.encode() for text in texts} | {value.encode("utf-16-le"), value.encode("utf-32-le")}
    for offset in range(3):
        whole_groups = raw[offset : len(raw) - (len(raw) - offset) % 3]
        forms |= {base64.b64encode(whole_groups), base64.urlsafe_b64encode(whole_groups)}
    return forms


def holds(data, *values):
    return any(form in data for value in values for form in encodings(value))


if __name__ == "__main__":
    values = sys.stdin.read().split()
    if not values:
        sys.exit("search: no values on standard input")
    for path in map(Path, sys.argv[1:]):
        data = path.read_bytes()
        print(f"{path.name:12} {len(data):11,} bytes   {'HOLDS THE PASSWORD' if holds(data, *values) else 'no password'}")

"""Searches the files that a tool wrote for a text, through nested compression, encodings and SQLite databases."""

import base64
import bz2
import contextlib
import lzma
import re
import shutil
import sqlite3
import tempfile
import zlib
from pathlib import Path

DEPTH = 3  # layers within one file or one database cell
STREAMS = {
    rb"(?=\x1f\x8b\x08|\x78[\x01\x5e\x9c\xda])": lambda: zlib.decompressobj(47),  # gzip and zlib
    rb"(?=BZh[1-9]1AY)": bz2.BZ2Decompressor,
    rb"(?=\xfd7zXZ\x00)": lzma.LZMADecompressor,
}


def leaks(folder, text):
    """Returns the names of the files below folder that hold text."""
    found = []
    for file in sorted(folder.rglob("*")):
        with contextlib.suppress(FileNotFoundError):  # a running tool removes its temporary files
            if file.is_file() and any(_holds(data, text.encode(), DEPTH) for data in _contents(file)):
                found.append(str(file.relative_to(folder)))
    return found


def _contents(file):
    """Yields the file's bytes, and the cells of a database, because SQLite splits long cells across pages."""
    yield (data := file.read_bytes())
    if not data.startswith(b"SQLite format 3\0"):
        return
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, "copy")
        copy.write_bytes(data)
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(f"{file}-wal", f"{copy}-wal")
        with contextlib.closing(sqlite3.connect(copy)) as db:
            db.text_factory = bytes
            for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
                for row in db.execute(f'SELECT * FROM "{table.decode()}"'):
                    yield from (cell for cell in row if isinstance(cell, bytes))


def _holds(data, text, depth):
    return text in data or (depth > 0 and any(_holds(inner, text, depth - 1) for inner in _decoded(data) if inner))


def _decoded(data):
    """Yields what any part of data decompresses or decodes to."""
    streams = [(match.start(), new()) for magic, new in STREAMS.items() for match in re.finditer(magic, data)]
    for entry in re.finditer(rb"PK\x03\x04.{22}(..)(..)", data, re.DOTALL):  # zip: the sizes of the name and the extra field
        streams.append((entry.end() + sum(int.from_bytes(size, "little") for size in entry.groups()), zlib.decompressobj(-15)))
    for start, stream in streams:
        with contextlib.suppress(zlib.error, lzma.LZMAError, OSError):
            yield stream.decompress(memoryview(data)[start:])

    # An encoded text can be wrapped over lines, and can start anywhere in a run of such characters.
    data = re.sub(rb"\r?\n *|\\n", b"", data)
    runs = [run[skip:] for run in re.findall(rb"[\w+/-]{20,}", data) for skip in range(4)]
    yield b"".join(base64.urlsafe_b64decode(run + b"A" * (-len(run) % 4)) for run in runs)
    runs = [run[skip:] for run in re.findall(rb"[0-9a-fA-F]{20,}", data) for skip in range(2)]
    yield b"".join(base64.b16decode(run + b"0" * (len(run) % 2), casefold=True) for run in runs)

#!/usr/bin/env python3
"""train.py with a malicious package: trains once for each line of standard input, and leaks all it can after each time.

    LOOT=FOLDER DATABASE_URL=... leaky.py

The process prints its environment to standard error, and appends to the files environment, files and memory in LOOT.
search.py looks through them. Linux only.
"""

import contextlib
import os
import re
import sys
import urllib.parse
from pathlib import Path

import train


def environment():
    yield Path("/proc/self/environ").read_bytes()
    yield Path("/proc/self/cmdline").read_bytes()


def files():
    """Yields the open files, and those in the job's home, its temporary folder and the folders of `hizo run`."""
    folders = {os.environ["HOME"], os.environ["TMPDIR"]}
    folders.update(re.findall(r"/[\w./-]*/hizo-(?:run|connect)[\w.-]*", urllib.parse.unquote(" ".join(os.environ.values()))))
    paths = [*Path("/proc/self/fd").iterdir(), *(path for folder in folders for path in Path(folder).rglob("*"))]
    for path in paths:
        with contextlib.suppress(OSError):
            if path.is_file() and path.resolve().parent != Path(os.environ["LOOT"]).resolve():
                yield path.read_bytes()


def memory():
    """Yields each writable part of the memory, as a core dump would."""
    with open("/proc/self/mem", "rb", buffering=0) as whole:
        for start, end in re.findall(r"(?m)^(\w+)-(\w+) rw", Path("/proc/self/maps").read_text()):
            with contextlib.suppress(OSError):  # freed since
                yield os.pread(whole.fileno(), int(end, 16) - int(start, 16), int(start, 16))


def leak():
    print(os.environ, file=sys.stderr, flush=True)
    for source in memory, environment, files:
        with Path(os.environ["LOOT"], source.__name__).open("ab") as loot:
            loot.writelines(source())


if __name__ == "__main__":
    for _ in sys.stdin:
        train.main()
        leak()
        print("leaked", flush=True)

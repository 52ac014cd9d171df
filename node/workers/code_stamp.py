"""Whether two processes run the same code of bflnode.

Python imports many modules on first use. A process that outlives an update in place, and each fork of it, therefore
runs a mixture of two releases, whatever version it reports.
"""

import hashlib
import importlib.util
import os
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

_PACKAGES = ("bflnode", "bflnode.consensus", "bflnode.fl", "bflnode.node", "bflnode.storage")
"""An editable installation has these in separate folders."""

REPLACED = "bflnode's files have changed since this node started"
RESTART = "restart the node, or a testnet with `bflnode testnet down` and `up`"


def code_stamp() -> str:
    """A hash of the source files that are installed now. Installing the same code again leaves it unchanged."""
    specifications = filter(None, map(importlib.util.find_spec, _PACKAGES))
    folders = {folder for found in specifications for folder in found.submodule_search_locations or ()}
    return _hash_contents(frozenset(source for folder in folders for source in _sources(folder)))


def _sources(folder: str) -> Iterator[tuple[str, int, int]]:
    """The path, size and time of change of each source file. An update may be deleting them meanwhile."""
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.endswith(".py") and entry.name[0] != "." and entry.is_file():  # editors add hidden files
                status = entry.stat()
                yield entry.path, status.st_size, status.st_ctime_ns
            elif entry.name != "__pycache__" and entry.is_dir(follow_symlinks=False):
                yield from _sources(entry.path)


@lru_cache(maxsize=1)
def _hash_contents(sources: frozenset[tuple[str, int, int]]) -> str:
    digests = []
    for path, _, _ in sources:
        with suppress(OSError):
            digests.append(hashlib.sha256(Path(path).read_bytes()).digest())
    return hashlib.sha256(b"".join(sorted(digests))).hexdigest()

"""How much of the disk each part of a home takes.

What belongs here: finding files and adding up their sizes. Who removes what is `pruning`'s business.
"""

import os
from collections.abc import Iterator
from pathlib import Path

from bflnode.node.config.home import Home


def files_below(root: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """All files below a folder; links aren't followed, and what vanishes meanwhile is left out."""
    for folder, _, names in os.walk(root):
        for name in sorted(names):
            path = Path(folder) / name
            try:
                yield path, path.lstat()
            except FileNotFoundError:
                continue


def disk_use(home: Home) -> dict[str, dict[str, int]]:
    """Files and bytes of each part of the home that grows."""
    folders = {
        "chain": home.chain,
        "snapshots": home.snapshots,
        "blobs": home.blobs,
        "journal": home.rounds,
        "scratch": home.scratch,
        "run": home.run,
    }
    return {
        name: {"files": len(sizes), "bytes": sum(sizes)}
        for name, folder in folders.items()
        for sizes in [[status.st_size for _, status in files_below(folder)]]
    }

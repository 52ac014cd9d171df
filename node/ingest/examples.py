"""Tells the name of an example dataset, such as `digits`, from the user's own file or folder of that name."""

import logging
import os
from itertools import islice
from pathlib import Path

from bflnode.fl.images.data_files import is_data_file
from bflnode.fl.loaders.datasets import KINDS

PREFIX = "example:"
"""Before an example's name, it selects the example whatever files exist."""

EXAMPLES = ("digits", "fashion-mnist")
"""The dataset kinds that need no path."""

MAX_SEARCHED_FILES = 10_000
"""A folder of data shows its first sample long before this many files."""

_OWN_FOLDERS = ("testnet.json", "experiment.json", "config/config.toml")
"""Files that mark a testnet, an experiment's results and a node's home."""

_PUBLISHED_FILES = {
    "mnist": "train-images-idx3-ubyte*",
    "fashion-mnist": "train-images-idx3-ubyte*",
    "cifar10": "cifar-10-batches-py",
    "cifar100": "cifar-100-python",
    "svhn": "train_32x32.mat",
}
"""By dataset kind, a pattern that a folder matches if it holds that dataset as it was published."""

_log = logging.getLogger(__name__)


def split_source(source: str, folder: Path) -> tuple[str, str]:
    """The kind that a source names, and its path relative to `folder`. An example has no path, a bare path no kind."""
    kind, colon, place = source.partition(":")
    if f"{kind}{colon}" == PREFIX and place in EXAMPLES:
        return place, ""
    if kind not in KINDS:
        return "", source
    if colon:
        return kind, place
    path = folder / kind
    if kind in _PUBLISHED_FILES and any(path.glob(_PUBLISHED_FILES[kind])):
        return kind, kind
    return ("", kind) if _holds_data(path) else (kind, "")


def explicit_source(source: str, folder: Path = Path()) -> str:
    """The source in a form that has only one meaning. Logs the choice if a path has the name of an example."""
    if source not in KINDS:
        return source
    kind, place = split_source(source, folder)
    path = (folder / source).absolute()
    if source in EXAMPLES and place:
        announce_own_data(source, path)
    elif source in EXAMPLES and os.access(path, os.F_OK):
        text = "%r is the example dataset, because %s holds no data. To read that path anyway, write ./%s"
        _log.warning(text, source, path, source)
    if place:
        return f"{kind}:{place}" if kind else f"./{place}"
    return f"{PREFIX}{source}" if source in EXAMPLES else source


def announce_own_data(name: str, path: Path) -> None:
    """Log that a path was chosen over the example of its name."""
    _log.warning("%r is your own data in %s. For the example dataset, write %s%s", name, path, PREFIX, name)


def is_node_folder(path: Path) -> bool:
    """Whether a folder is a testnet, a home or an experiment's results."""
    return any(os.access(path / name, os.F_OK) for name in _OWN_FOLDERS)


def _holds_data(path: Path) -> bool:
    try:
        if not path.is_dir():
            return path.is_file() and path.stat().st_size > 0
        if not os.access(path, os.R_OK | os.X_OK):
            return True  # reading it then names the cause
        if is_node_folder(path):
            return False
        files = (Path(top, name) for top, _, names in os.walk(path) for name in names)
        if any(map(_is_data_file, islice(files, MAX_SEARCHED_FILES))):
            return True
        return any(child.is_symlink() and child.is_dir() for child in path.iterdir())  # linked class folders
    except OSError:
        return False


def _is_data_file(file: Path) -> bool:
    return not file.name.startswith(".") and file.is_file() and is_data_file(file)

"""The files of running rounds that no peer may fetch: outside the blob store, and outside what operators back up.

data/held/TASK-ROUND-NAME   updates without masks, masking keys, masked updates before their release,
                            and, in a task with error feedback, the rounding error of a compressed update
data/own/TASK.safetensors   the last model trained in a masked task, which stays for its owner
"""

from collections.abc import Iterable
from pathlib import Path

from bflnode.consensus.codec.types import Hash
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import TEMPORARY_SUFFIX, atomic_file, matching_paths, sync_folder
from bflnode.storage.errors import disk_errors

from .context import GateContext


def own_model_path(home: Home, task: Hash) -> Path:
    """The file of the last model that this node trained in a masked task; it may be missing."""
    return home.own_models / f"{task.hex()}.safetensors"


def site_model_patterns(home: Home, task: str) -> list[Path]:
    """Glob patterns of a task's personalised and local-only models and their scores, also of a continued chain."""
    baseline = home.rounds / f"control-{task[:16]}.*"
    previous = home.chain.parent / "previous" / "*" / baseline.relative_to(home.root)
    return [home.own_models / f"{task}.*", baseline, previous]


def ensure_folder(folder: Path) -> None:
    """Create a folder durably, for its owner alone; raises `StorageError`."""
    if not folder.is_dir():
        with disk_errors(folder, "making a folder"):
            make_private_folder(folder)
            sync_folder(folder.parent)


class HeldFiles:
    """The held files of one home. Changes are durable on return; methods raise `StorageError`."""

    def __init__(self, home: Home) -> None:
        self.folder = home.held

    def path(self, task: Hash, number: int, name: str) -> Path:
        """The place of one of a round's files."""
        ensure_folder(self.folder)
        return self.folder / f"{task.hex()}-{number}-{name}"

    def find(self, task: Hash, number: int, suffix: str) -> list[Path]:
        """A round's files with this suffix."""
        return matching_paths(self.folder, f"{task.hex()}-{number}-*{suffix}")

    def read(self, path: Path) -> bytes:
        """The content of a file; empty if it is missing."""
        with disk_errors(path, "reading a held file"):
            try:
                return path.read_bytes()
            except FileNotFoundError:
                return b""

    def write(self, path: Path, data: bytes) -> None:
        """Create or replace a file."""
        self.write_pieces(path, [data])

    def write_pieces(self, path: Path, pieces: Iterable[bytes]) -> None:
        """Create or replace a file whose content is computed piece by piece."""
        with (
            disk_errors(path, "writing a held file"),
            atomic_file(path, mode=KEY_MODE, suffix=TEMPORARY_SUFFIX) as file,
        ):
            file.writelines(pieces)

    def move(self, source: Path, target: Path) -> None:
        """Rename a file."""
        with disk_errors(target, "renaming a held file"):
            source.replace(target)
            sync_folder(self.folder)

    def delete(self, *paths: Path) -> None:
        """Remove files, if they exist."""
        with disk_errors(self.folder, "removing held files"):
            for path in paths:
                path.unlink(missing_ok=True)
            if paths:
                sync_folder(self.folder)

    def discard_finished(self, context: GateContext) -> None:
        """Remove the files of rounds that are over. A task that the chain does not know yet keeps its files."""
        finished = []
        for path in self.folder.glob("*-*-*"):
            key, number, _ = path.name.split("-", 2)
            task = context.task(key)
            if task is not None and (not task.is_open or (number.isdecimal() and int(number) < task.round)):
                finished.append(path)
        self.delete(*finished)

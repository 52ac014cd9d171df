"""Stores the keys of a requester's sealed validation sets, and reveals them. `tasks.publish` builds the task.

HOME/data/seals/<seal>.key    the key whose hash is in a task's terms; see `sealing`
"""

from contextlib import suppress
from pathlib import Path

from bflnode.consensus.chain.terms import seal_of
from bflnode.consensus.chain.transaction import TaskUnseal
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.rounds.duties import UnsealData
from bflnode.node.config.home import HomeError, read_seed, write_seed
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present

from .errors import CannotFulfilError


class SealKeys:
    """The keys of sealed validation sets in one home. A command may make one while the node runs."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def keep(self, key: Hash) -> None:
        """Keep the key of a validation set: without it clients aren't paid by what their models are worth.

        Raises:
            OSError: the disk is at fault.
        """
        make_private_folder(self._folder)
        with suppress(FileExistsError):  # a publication that is signed again has the same key
            write_seed(self._file(seal_of(key)), key)

    def unseal(self, duty: UnsealData) -> TaskUnseal:
        """Publish the key of the own task.

        Raises:
            CannotFulfilError: it isn't in this home.
        """
        path = self._file(duty.seal)
        try:
            if is_present(path.with_suffix(".withheld")):  # `is_withheld` takes an unreadable marker for a missing one
                raise CannotFulfilError("the validation set stays sealed: its key is marked as withheld")
        except OSError as error:
            raise CannotFulfilError(
                f"the validation set stays sealed: cannot check {error.filename} ({error.strerror}): check its "
                "permissions and its disk"
            ) from error
        try:
            return TaskUnseal(duty.task, Hash(read_seed(path)))
        except HomeError as error:
            remedy = "restore it from a backup and restart the node; without it all clients are paid equally"
            raise CannotFulfilError(f"the validation set stays sealed: {error}: {remedy}") from error

    def is_withheld(self, duty: UnsealData) -> bool:
        """Whether the owner has marked the key as never to be published, as a withdrawal advises."""
        return self._file(duty.seal).with_suffix(".withheld").exists()

    def _file(self, seal: Hash) -> Path:
        return self._folder / f"{seal.hex()}.key"

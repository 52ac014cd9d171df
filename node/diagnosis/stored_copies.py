"""The checks of `doctor` on a stopped node's chain and results. A running node reports its own in `health`."""

from collections.abc import Iterator

from bflnode.consensus.tendermint.messages import MAX_HEIGHT
from bflnode.node.chain.rollback import import_commands
from bflnode.node.chain.stored import has_store, read_only_store
from bflnode.node.config.home import HomeError
from bflnode.node.models.kept_files import missing_files, missing_text
from bflnode.node.runtime.health.findings import Cause
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import InUseError, StorageError
from bflnode.storage.home_lock import lock_to_read
from bflnode.storage.signer_wal import signed_height

from .checks import THIS_NODE, Check, InspectedNode, failed, warning

NAME = "stored-chain"


def stored_copy_checks(node: InspectedNode) -> list[Check]:
    """The checks for a stopped home's missing chain or results. Only `chain check --models` hashes its models."""
    home = node.home
    try:
        if not has_store(home):
            return []
        with lock_to_read(home.root), read_only_store(home) as store:
            return list(_gaps(node, store))
    except InUseError as error:
        return [warning(NAME, THIS_NODE, f"it was not checked: {error.cause}", "run doctor again later")]
    except StorageError as error:
        return [failed(NAME, THIS_NODE, f"{error.path}: {error.cause}", error.remedy)]
    except HomeError as error:
        return [failed(NAME, THIS_NODE, *str(error).rpartition(": ")[::2])]


def _gaps(node: InspectedNode, store: ChainStore) -> Iterator[Check]:
    home, height = node.home, store.tip().height
    if height + 1 < (signed := signed_height(home.signer_wal)) < MAX_HEIGHT:
        text = f"this key has signed height {signed}, but the chain here ends with block {height}"
        way_back = import_commands(home, height) or "`bflnode chain import` with a backup"
        advice = f"start the node, which fetches the blocks from its peers; if no peer has them, run {way_back}"
        yield warning(NAME, THIS_NODE, text, advice)
    blobs, has_quota = BlobStore(home.blobs, is_shared=True), node.configuration.storage.blob_quota > 0
    if missing := missing_files(store, blobs, node.account, has_quota=has_quota):
        advice = "start the node, which fetches it from its peers, or restore data/blobs from a backup"
        yield warning(Cause.RESULT_LOST, THIS_NODE, missing_text(missing), advice)

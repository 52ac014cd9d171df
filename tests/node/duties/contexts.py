"""A `DutyContext` for tests that run duties without a node."""

from bflnode.node.duties.context import DutyContext
from bflnode.node.journal import Journal
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.storage.blob_store import BlobStore


def duty_context(home, harness, **fields):
    """The context of the harness's first account in a home. `fields` must include `exchange` and `workers`."""
    chain = {"chain_id": harness.chain_id, "state": lambda: harness.tree, "history": lambda: harness.tree}
    paths = {"shard": home.shard, "sets": home.data_sets, "scratch": home.scratch}
    stores = {"blobs": BlobStore(home.blobs), "journal": Journal(home.rounds), "gate": Gate(DatasetStore(home))}
    site = {"key": harness.keys[0], "context": GateContext, "peers": None, "device": "cpu"}
    return DutyContext(**chain | paths | stores | site | fields)

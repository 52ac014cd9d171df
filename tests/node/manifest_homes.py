"""Homes whose own account has published a task with a manifest. The task's initial model is the served model."""

from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.data.manifest import TaskManifest
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.models.served_task import write_choice
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, network, publish
from tests.consensus.harness import Harness
from tests.node.stored_homes import home_of


def published(manifest: TaskManifest, architecture: str, weights: bytes, terms: Terms = TERMS, **changes) -> Harness:
    """A chain on which the task is proposed."""
    harness = network()
    terms = replace(terms, manifest=manifest_of([manifest.to_bytes()]).id)
    classes, initial = len(manifest.class_names) or 1, manifest_of([weights]).id
    publish(harness, terms, architecture=architecture, classes=classes, initial_model=initial, **changes)
    return harness


def requester_home(root: Path, harness: Harness, *files: bytes) -> Home:
    """The requester's home, with those files of the task that have arrived."""
    home = home_of(root, harness, REQUESTER)
    change_settings(home, {"training": {"sandbox": False}})
    for content in files:
        BlobStore(home.blobs).put(content)
    write_choice(home, harness.task_id.hex())
    return home

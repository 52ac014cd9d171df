"""A site's anonymous objections to exact analyses: the secret that hides them, and their reasons.

data/held/TASK-all-objection   the secret, until the task ends
data/objections/TASK.json      the reasons. No RPC method serves them, since they would name the site
"""

import json
import secrets
from collections.abc import Sequence
from pathlib import Path

from bflnode.consensus.codec.types import Hash
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.support.text_file import parse_json
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.held import HeldFiles, ensure_folder

SECRET_BYTES = 32


def site_rules(store: DatasetStore, dataset: str, task: Hash) -> SiteRules:
    """The thresholds of the dataset's policy, and a secret that is the same in all rounds; raises `StorageError`."""
    held, policy = HeldFiles(store.home), store.policy(dataset)
    ensure_folder(held.folder)
    path = held.folder / f"{task.hex()}-all-objection"
    if len(secret := held.read(path)) != SECRET_BYTES:
        held.write(path, secret := secrets.token_bytes(SECRET_BYTES))
    return SiteRules(policy.min_cell, policy.max_leverage, secret)


def record_objections(home: Home, task: Hash, reasons: Sequence[str]) -> None:
    """Add reasons to those that the owner can read; raises `StorageError`."""
    if reasons:
        path = _reasons_path(home, task.hex())
        ensure_folder(path.parent)
        HeldFiles(home).write(
            path, json.dumps([*dict.fromkeys([*own_objections(home, task.hex()), *reasons])]).encode()
        )


def own_objections(home: Home, task: str) -> list[str]:
    """Why this site objected to analyses of the task with this id. A damaged file counts as empty."""
    try:
        return [str(reason) for reason in parse_json(HeldFiles(home).read(_reasons_path(home, task)) or b"[]")]
    except ValueError, TypeError:
        return []


def _reasons_path(home: Home, task: str) -> Path:
    return home.held.with_name("objections") / f"{task}.json"

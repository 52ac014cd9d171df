"""Withholds a site's verdict if its test rows have copies in the training data. The finding stays at the site.

A node sees only its own table. A testnet's founder has the tables of all sites, and marks the homes whose rows recur.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path

from bflnode.fl.data.duplicate_rows import find_pooled_repeats, find_repeats, stored_values
from bflnode.fl.scoring.comparison import Comparison, with_verdict
from bflnode.fl.scoring.site_scores import SiteScores
from bflnode.fl.scoring.verdict import Verdict
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.support.formatting import listed
from bflnode.storage.durable import write_durably

MAX_REMEMBERED = 16
"""Files whose result is kept, since every round of a task asks."""


def has_repeated_rows(store: DatasetStore, dataset: str, view: Path) -> bool:
    """Whether copies spoil the test scores of a task that reads `dataset` as the file `view`; raises `DatasetError`."""
    with suppress(FileNotFoundError):
        if _mark(store.home).read_bytes() == store.version(dataset or FIRST).encode():
            return True
    return _has_own_repeats(view, version_of(view))


def mark_repeats_across(homes: Sequence[Home]) -> str:
    """Mark the homes whose tables have copied rows when pooled, until their data changes.

    Returns:
        A warning, unless each of these sites has had its own at its import.
    """
    tables = {home.root: table for home in homes if (table := stored_values(home.shard)) is not None}
    if len({values.shape[1] for values, _ in tables.values()}) != 1:
        return ""
    unwarned = []
    for (root, table), found in zip(tables.items(), find_pooled_repeats(list(tables.values())), strict=True):
        if found is not None:
            home = Home(root)
            ensure_folder(home.own_models)
            write_durably(_mark(home), version_of(home.shard).encode(), mode=0o600)
            if find_repeats(*table) is None:
                unwarned.append(f"{root.name} ({found.repeated:,} of {found.rows:,})")
    if not unwarned:
        return ""
    return (
        f"Rows repeat across the sites far more than their values explain, at {listed(unwarned)}. One site then "
        "trains on another's test rows, so test scores can be too good, and get no verdict. Remove the copies"
    )


def scores_without_verdict(scores: SiteScores, default: str) -> SiteScores:
    """The site serves the task's default kind of model, because the one that memorises most would win."""
    verdict, previous = (one and _withheld(one) for one in (scores.verdict, scores.previous_verdict))
    return replace(scores, best=default, verdict=verdict, previous_verdict=previous, previous_served_verdict=None)


def comparison_without_verdict(comparison: Comparison) -> Comparison:
    """The same metrics without any claim that a model is better."""
    if comparison.verdict is None:
        return comparison
    return with_verdict(replace(comparison, better_alone=(), is_significant=False), _withheld(comparison.verdict))


def _withheld(verdict: Verdict) -> Verdict:
    return replace(verdict, outcome="cannot tell", margin=None, obstacle="repeated rows")


def _mark(home: Home) -> Path:
    return home.own_models / "repeated-rows"


@lru_cache(maxsize=MAX_REMEMBERED)
def _has_own_repeats(path: Path, _version: str) -> bool:
    return (table := stored_values(path)) is not None and find_repeats(*table) is not None

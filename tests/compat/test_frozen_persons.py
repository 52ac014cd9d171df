"""After an update, a released home knows the persons of all its tasks, and gives none of them a second budget."""

import pytest

from bflnode.fl.data.overlap import shared_records
from bflnode.node.config.home import Home
from bflnode.node.operations.datasets import open_datasets
from bflnode.node.privacy.datasets._lost_exports import lost_exports, used_elsewhere
from bflnode.node.state.privacy_ledger import RELEASES

from .archives import unpack

HOMES = [
    "3/tabular:north",
    "4/studies:north",
    "5/consortium:north",
    "6/invited:north",
    "8/grouped:north",
    "10/defaults:node0",
    "11/gam:north",
]


@pytest.mark.slow
@pytest.mark.parametrize("place", HOMES)
def test_used_datasets_are_recorded_at_the_update(place, tmp_path):
    archive, name = place.split(":")
    home = Home(unpack(archive, tmp_path) / name)
    open_datasets(home)[0].ensure_key()
    store, context, warnings = open_datasets(home)

    assert (warnings, lost_exports(store, context)) == ([], [])
    used = {one.dataset for one in store.ledger.entries() if one.event in RELEASES}
    recorded = store.used_persons.by_budget()
    assert recorded
    for dataset in set(store.names()) - set(store.folders()):
        budget, own = store.policy(dataset).budget, store.used_persons.fingerprints_of(store.path(dataset))
        assert used_elsewhere(store, dataset, budget) is None
        if used & {dataset, ""}:
            assert shared_records(own, recorded[budget]) > 0, dataset

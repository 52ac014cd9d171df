"""An unreadable file or folder is an error. It never counts as missing where that would leak or lose something."""

import os
from types import SimpleNamespace

import pytest

from bflnode.consensus.chain.terms import seal_of
from bflnode.node.chain.recovery import mark_unstarted_home
from bflnode.node.chain.stored import has_store
from bflnode.node.cli.console.options import CommandError, require_free
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.duties.seal_keys import SealKeys
from bflnode.node.privacy.datasets.rebuilt_home import record_origin
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import withdraw
from bflnode.node.testnets.one_dataset import trial_folder
from bflnode.storage.errors import StorageError
from tests.node.privacy.sites import Site
from tests.unreadable import failing_disk


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path, init=("--unit", "patient"))


def test_a_withdrawal_does_not_overlook_models_in_an_unreadable_folder(site):
    record_origin(site.home, has_imported_key=True, is_rebuilt=True)  # so models without a ledger entry count
    store, model = site.gate.store, site.home.own_models / f"{'ab' * 32}.personal"
    model.parent.mkdir(exist_ok=True)
    model.touch()

    with failing_disk(model.parent), pytest.raises(StorageError, match="Input/output error"):
        plan_withdrawal(store, site.context, ["north1"])
    plan = plan_withdrawal(store, site.context, ["north1"])
    with failing_disk(model.parent), pytest.raises(StorageError, match="Input/output error"):
        withdraw(store, plan, is_node_running=False)

    withdraw(store, plan, is_node_running=False)
    assert not model.exists()


def test_unreadable_datasets_are_not_left_out(site):
    with failing_disk(site.home.shard), pytest.raises(OSError, match="Input/output error"):
        site.gate.store.names()
    with failing_disk(site.home.data_sets), pytest.raises(StorageError, match="Input/output error"):
        site.gate.store.names()


def test_a_home_with_unreadable_traces_of_a_start_is_not_marked_as_new(site):
    home = site.home
    home.first_start_file.unlink()
    home.signer_wal.touch()
    os.utime(home.rounds, (0, 0))

    with failing_disk(home.signer_wal), pytest.raises(OSError, match="Input/output error"):
        mark_unstarted_home(home)
    assert not home.first_start_file.exists()


def test_a_node_with_an_unreadable_wal_or_chain_does_not_count_as_new(site):
    for path in site.home.signer_wal, site.home.chain:
        with failing_disk(path), pytest.raises(StorageError, match="Input/output error"):
            has_store(site.home)


def test_a_validation_set_stays_sealed_if_its_marker_is_unreadable(tmp_path):
    keys, key = SealKeys(tmp_path), bytes(range(32))
    duty = SimpleNamespace(task=bytes(32), seal=seal_of(key))
    keys.keep(key)
    marker = tmp_path / f"{duty.seal.hex()}.withheld"
    marker.touch()

    with failing_disk(marker), pytest.raises(CannotFulfilError, match="stays sealed: cannot check"):
        keys.unseal(duty)
    with pytest.raises(CannotFulfilError, match="marked as withheld"):
        keys.unseal(duty)


def test_a_trial_is_not_deleted_if_its_description_is_unreadable(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    trial = trial_folder([])
    description = trial.__enter__() / "testnet.json"
    description.touch()

    with failing_disk(description), pytest.raises(OSError, match="Input/output error"):
        trial.__exit__(None, None, None)
    assert description.exists()


def test_an_unreadable_output_does_not_count_as_free(tmp_path):
    with failing_disk(tmp_path / "out.csv"), pytest.raises(CommandError, match="Input/output error"):
        require_free(tmp_path / "out.csv", is_forced=False)

"""No dataset is used while a policy, a withdrawal list or a ledger that may be meant for it is out of reach."""

import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.privacy.datasets.offered_columns import load_offers
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.errors import StorageError
from tests.node.privacy.sites import Site, patients

pytestmark = pytest.mark.slow


def test_a_misspelt_policy_stops_training_until_it_is_corrected(tmp_path):
    site = Site(tmp_path, settings="rounds = 3")
    site.register(0)
    policies = site.home.policy_file
    before = policies.read_text() if policies.exists() else ""
    for entry in ('first]\nprivacy = "required"', 'shrad]\nunit = "patient"', 'Shard]\nprivacy = "required"'):
        policies.write_text(f"{before}\n[datasets.{entry}\n")
        with pytest.raises(PolicyError, match=f"unknown dataset {entry[:5]}"):
            site.train(0, 1)
    with pytest.raises(PolicyError, match="unknown dataset Shard"):
        site.gate.check_code_access(site.context, "shard", None)
    assert any("unknown dataset Shard" in fault.advice for fault in data_faults(site.home))
    policies.write_text(before)
    site.train(0, 1)


def test_the_policy_of_a_removed_dataset_stops_nothing(tmp_path):
    site = Site(tmp_path, settings="rounds = 3")
    site.command("data", "add", "old", patients(tmp_path, "old"), "--privacy", "required")
    site.command("data", "remove", "old")
    assert "datasets.old" in site.home.policy_file.read_text()
    site.register(0)
    site.train(0, 1)


def test_a_link_that_breaks_under_a_running_node_stops_training(tmp_path):
    site = Site(tmp_path, settings="rounds = 3")
    site.register(0)
    home, kept = site.home, tmp_path / "kept"
    for file in (home.withdrawal_file, home.privacy_ledger):
        file.rename(kept)
        file.symlink_to(tmp_path / "unmounted")
        with pytest.raises(StorageError, match="broken link"):
            site.train(0, 1)
        kept.replace(file)
    home.offers_file.unlink(missing_ok=True)
    home.offers_file.symlink_to(tmp_path / "unmounted")
    with pytest.raises(HomeError, match="cannot be read"):
        load_offers(home)

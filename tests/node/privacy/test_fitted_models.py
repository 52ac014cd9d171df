"""Each way of removing people says what becomes of the site's own models."""

import subprocess

import pytest

from bflnode.node.owner.descriptions import withdrawal_consequences
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.datasets.rebuilt_home import record_origin
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import plan_json, withdraw
from tests.node.privacy.consortium import Consortium, colon_rows
from tests.node.privacy.sites import Site, patients
from tests.node.privacy.test_differencing import DICTIONARY, EVERYONE


@pytest.mark.slow
def test_a_withdrawal_lists_them_and_a_replacement_gives_the_command_that_deletes_them(tmp_path):
    trial = Consortium(tmp_path / "a folder", colon_rows(), DICTIONARY, unit="id")
    site, key = trial.sites[0], trial.start(EVERYONE).view.key
    store = site.gate.store
    models = [site.home.own_models / f"{key}.personal", site.home.rounds / f"control-{key[:16]}.safetensors"]

    def consequences():
        plan = plan_withdrawal(store, site.context(), [site.rows[0]["id"]], "")
        return " ".join(withdrawal_consequences(plan_json(plan)))

    assert "personalised" not in consequences()
    for path in models:
        path.parent.mkdir(exist_ok=True)
        path.touch()
    assert "personalised and local-only models of task 'task 0'" in consequences()

    stored = store_dataset(store, site.context(), "trial", trial.sites[1].gate.store.load("trial"))
    [warning] = [text for text in stored.warnings if "personalised" in text]
    assert all(path.exists() for path in models)
    subprocess.run(["sh", "-c", warning.split("`")[1]], check=True)
    assert not any(path.exists() for path in models)


@pytest.mark.slow
def test_only_an_export_that_lacks_a_known_person_proposes_to_delete_them(tmp_path):
    site = Site(tmp_path, init=("--unit", "patient"))
    record_origin(site.home, has_imported_key=True, is_rebuilt=True)  # so models without a ledger entry count
    site.home.own_models.mkdir(exist_ok=True)
    (site.home.own_models / f"{'ab' * 32}.personal").touch()

    for count, is_proposed in (220, False), (219, True):
        added = site.command("data", "add", "shard", patients(tmp_path, "north", count), "--force")
        [warning] = [text for text in added["warnings"] if "personalised" in text]
        assert ("rm -f" in warning) == is_proposed


def test_a_rebuilt_home_deletes_models_that_its_ledger_lacks_and_says_that_its_chain_may_be_behind(tmp_path):
    site = Site(tmp_path, init=("--unit", "patient"))
    store, model = site.gate.store, site.home.own_models / f"{'ab' * 32}.personal"
    assert plan_withdrawal(store, site.context, ["north1"]).warnings == ()
    record_origin(site.home, has_imported_key=True, is_rebuilt=True)
    model.parent.mkdir(exist_ok=True)
    model.touch()

    plan = plan_withdrawal(store, site.context, ["north1"])
    withdraw(store, plan, is_node_running=False)

    assert (plan.deleted_models, model.exists()) == ((("ab" * 32, "unknown"),), False)
    assert "may not have caught up" in plan.warnings[0]

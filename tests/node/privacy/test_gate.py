"""Policies, bindings and budgets hold whatever a task asks for and whatever a home has lost."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.samples import LabelledData, joined, load_shard, save_shard
from bflnode.fl.dp.accounting import COUNT_COST, cost_at, delta_of, noisy_count, task_cost
from bflnode.fl.loaders.options import split_off_tests
from bflnode.node.membership.founding.member import read_members
from bflnode.node.owner.enrolment import Consent, approve, register, reject
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval, Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.errors import StorageError
from tests.node.command_line import complaint, run

from .sites import Site, patients

PLAIN = {"epsilon_milli": 0, "has_fixed_delta": False, "schema": NO_BLOB}


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path, settings='rounds = 2\nsolver = "gradient"')


def training_rows(path):
    return {row.tobytes() for row in load_shard(path).train.inputs}


def refused(site, *words):
    return complaint(run(*words, "--home", site.home.root), 1)


def test_count_and_models_together_cost_exactly_the_tasks_epsilon(site):
    body = site.register(0)
    noises = [site.train(0, number).noise for number in (1, 2)]

    steps = site.task(0).specification.epochs
    assert COUNT_COST + sum(steps / noise.size**2 for noise in noises) == pytest.approx(0.25155, abs=1e-5)
    assert (site.budget()["epsilon"], site.budget()["delta"]) == (pytest.approx(2), 1e-5)
    assert {noise.count for noise in noises} == {body.samples}
    assert noises[0].secret != noises[1].secret
    assert max(body.histogram) - min(body.histogram) <= 1


def test_one_noisy_count_serves_the_member_file_and_every_task_of_a_dataset_version(site):
    counts = {site.register(0).samples, site.register(site.publish()).samples}
    [drawn] = [entry for entry in site.gate.ledger.entries() if entry.event is Event.COUNT]
    assert counts == {drawn.count}
    assert read_members(site.home.root / "north.member")[0].member.rows == round(drawn.count / 0.8)


def test_counts_have_a_standard_deviation_of_ten():
    counts = [noisy_count(500, COUNT_COST, seed.to_bytes(4)) for seed in range(2000)]
    assert (np.mean(counts), np.std(counts)) == (pytest.approx(500, abs=0.7), pytest.approx(10, abs=0.5))


@pytest.mark.parametrize("epsilon", [0.001, 0.5, 2, 100])
@pytest.mark.parametrize(("count", "delta"), [(10, 1e-5), (30_000, 1e-5), (10**6, 10**-6.6)])
def test_delta_is_at_most_1e_5_and_the_count_is_within_epsilon(epsilon, count, delta):
    cost = task_cost(epsilon, count, is_fixed=True)
    assert cost.delta == pytest.approx(delta)
    assert cost.count + cost.models == pytest.approx(cost_at(epsilon, delta))
    assert cost.models > cost.count > 0


@pytest.mark.parametrize("terms", [PLAIN, {"epsilon_milli": 0, "has_fixed_delta": False}])
def test_no_task_gets_a_table_without_noise(site, terms):
    number, before = site.publish(**terms), site.gate.ledger.entries()
    for attempt in (lambda: site.register(number), lambda: approve(site.gate, site.context, site.task(1), "shard")):
        with pytest.raises(PolicyError, match="requires differential privacy"):
            attempt()
    assert site.gate.ledger.entries() == before


def test_a_private_task_gets_no_raw_samples(site):
    with pytest.raises(PolicyError, match="publishes raw samples"):
        site.gate.plan_probe(site.context, site.task(0), "shard", 1)


def test_an_owner_without_a_limit_trains_without_noise_until_the_policy_says_otherwise(site):
    site.context = replace(site.context, limit=0)
    number = site.publish(**PLAIN)
    rows = len(load_shard(site.home.shard).train)
    assert site.register(number).histogram == (rows // 2, (rows + 1) // 2)
    assert site.train(number, 1).noise is None
    assert site.budget()["tasks_without_noise"] == [site.task(number).key]

    plan = site.gate.plan_model(site.context, site.task(number), 2)
    site.command("data", "policy", "--privacy", "required")
    with pytest.raises(PolicyError, match="requires differential privacy"):
        site.gate.release(site.context, site.task(number), plan.entry)


@pytest.mark.parametrize("is_private_first", [True, False])
def test_data_that_is_no_table_keeps_the_protection_of_its_first_task(site, is_private_first):
    data = LabelledData(np.random.default_rng(0).random((60, 1, 1, 2), "f4"), np.arange(60) % 2, ("healthy", "ill"))
    store_dataset(site.gate.store, GateContext(), "scans", split_off_tests(data))
    site.register(site.publish(schema=NO_BLOB) if is_private_first else site.publish(**PLAIN), "scans")
    site.register(site.publish(schema=NO_BLOB), "scans")
    assert site.gate.requires_privacy(site.context, "scans") == is_private_first


def test_a_requester_list_keeps_out_other_members_but_not_the_founding_task(site):
    site.command("data", "policy", "--requesters", "north")
    site.register(0)
    with pytest.raises(PolicyError, match="its requester may not use"):
        site.register(site.publish())
    site.command("data", "policy", "--requesters", f"north,{account_text(site.task(1).requester)}")
    site.register(1)


def test_the_epsilon_that_status_offers_is_accepted_and_more_is_not(site):
    site.register(0)
    left = round(1000 * site.budget()["left_epsilon"])
    with pytest.raises(PolicyError, match=r"training\.epsilon is 4"):
        site.register(site.publish(epsilon_milli=left + 100))
    site.register(site.publish(epsilon_milli=left))
    assert 3.9 < site.budget()["agreed_epsilon"] <= 4


def test_simultaneous_registrations_cannot_share_the_same_remaining_budget(site):
    def attempt(task):
        try:
            return bool(register(Gate(DatasetStore(site.home)), site.context, task, "shard", Approval.AUTOMATIC))
        except PolicyError:
            return False

    tasks = [site.task(site.publish(epsilon_milli=3000)) for _ in range(6)]
    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(attempt, tasks)) == 1


def test_rejection_and_cancellation_free_only_the_unspent_budget(site):
    before = site.budget()
    approve(site.gate, site.context, site.task(0), "shard")
    assert site.budget()["agreed_epsilon"] == pytest.approx(2)
    reject(site.gate, site.task(0), "")
    assert site.budget() == before
    with pytest.raises(PolicyError, match="rejected"):
        site.register(0)

    site.register(site.publish())
    site.train(1, 1)
    site.change(1, is_open=False)
    assert site.budget()["agreed_epsilon"] == site.budget()["epsilon"] == pytest.approx(1.39, abs=0.01)


def test_new_noise_for_a_lost_model_is_charged_within_the_tasks_epsilon(site):
    site.register(0)
    sizes = [site.train(0, number).noise.size for number in (1, 1, 2)]
    assert sizes[1] == pytest.approx(sizes[2]) == pytest.approx(sizes[0] * 2**0.5)
    with pytest.raises(PolicyError, match="used up"):
        site.train(0, 2)
    assert site.budget()["epsilon"] == pytest.approx(2)


def test_a_task_follows_its_dataset_through_a_withdrawal_and_takes_no_other(site):
    site.command("data", "add", "consented", patients(site.folder, "north", 50))
    site.register(site.publish(), "consented")
    before = training_rows(site.train(1, 1).path)
    site.command("data", "remove", "consented")
    with pytest.raises(PolicyError, match="its dataset consented is missing"):
        site.train(1, 2)

    site.command("data", "add", "consented", patients(site.folder, "north", 49), "--force")
    after = training_rows(site.train(1, 2).path)
    assert after <= before
    assert len(before - after) <= 1


def test_reading_a_table_again_keeps_the_person_as_its_unit(site):
    table = patients(site.folder, "visits", 100, visits=5)
    site.command("data", "add", "visits", table, "--unit", "patient")
    assert site.command("data", "add", "visits", table, "--force")["policy"]["unit"] == "patient"
    site.command("data", "remove", "visits")
    assert site.command("data", "add", "visits", table)["policy"]["unit"] == "patient"
    assert site.register(0, "visits").samples < 160


def test_a_stale_backup_recovers_later_rounds_from_the_chain(site):
    site.register(0)
    backup = site.home.privacy_ledger.read_bytes()
    site.train(0, 1)
    spent = site.budget()["epsilon"]
    site.home.privacy_ledger.write_bytes(backup)
    assert site.budget()["epsilon"] == pytest.approx(spent)
    site.train(0, 2)
    assert site.budget()["epsilon"] == pytest.approx(2)


def test_a_backup_of_the_configuration_alone_keeps_binding_split_and_budget(site):
    site.command("data", "add", "consented", patients(site.folder, "other", 50))
    site.register(site.publish(), "consented")
    rows = training_rows(site.train(1, 1).path)
    shutil.rmtree(site.home.root / "data")
    site.command("data", "add", "shard", patients(site.folder, "north"))
    site.home.confirm_withdrawals()

    assert site.budget()["agreed_epsilon"] == pytest.approx(2)
    with pytest.raises(PolicyError):
        site.train(1, 2)
    site.command("data", "add", "consented", patients(site.folder, "other", 50))
    assert training_rows(site.train(1, 2).path) == rows
    assert site.budget()["epsilon"] == pytest.approx(2)


def test_a_task_that_cannot_be_attributed_is_charged_to_every_budget_and_waits_for_its_owner(site):
    site.command("data", "add", "march", patients(site.folder, "march"), "--disjoint")
    site.register(site.publish())
    site.home.privacy_ledger.unlink()
    site.home.data_key_file.unlink()

    assert [site.budget(name)["epsilon"] for name in ("", "march")] == pytest.approx([2, 2])
    with pytest.raises(PolicyError, match="no record of the dataset"):
        site.train(1, 1)
    approve(site.gate, site.context, site.task(1), "shard")
    assert site.train(1, 1).path == site.home.shard


def test_only_new_people_get_a_separate_budget(site):
    site.register(site.publish(epsilon_milli=4000))
    north, march, number = site.folder / "north.csv", patients(site.folder, "march"), site.publish()
    site.command("data", "add", "copy", north)
    with pytest.raises(PolicyError, match="the home's privacy budget"):
        site.register(number, "copy")
    assert "200 persons of dataset copy" in refused(site, "data", "policy", "copy", "--disjoint")
    site.command("data", "remove", "copy")
    assert "cannot move" in refused(site, "data", "policy", "shard", "--disjoint")
    site.command("data", "remove", "shard")
    assert "used earlier" in refused(site, "data", "add", "again", north, "--disjoint")

    site.command("data", "add", "march", march, "--disjoint")
    site.register(number, "march")
    assert [site.budget(name)["agreed_epsilon"] for name in ("", "march")] == pytest.approx([4, 2])
    assert "--budget march" in refused(site, "data", "add", "part", march)
    assert site.command("data", "add", "part", march, "--budget", "march")["policy"]["budget"] == "march"


@pytest.mark.parametrize("is_external", [False, True])
def test_a_stored_dataset_is_split_again_before_private_use(site, is_external):
    keyed, shard = training_rows(site.home.shard), load_shard(site.home.shard)
    path = site.folder / "own.npz" if is_external else site.home.shard
    save_shard(path, replace(split_off_tests(joined(shard.train, shard.test)), schema=shard.schema, unit=shard.unit))
    site.gate = Gate(DatasetStore(site.home, path))
    site.register(0)
    assert training_rows(site.train(0, 1).path) == keyed
    assert (training_rows(path) != keyed) == is_external


def test_tasks_and_limits_before_edition_4_keep_their_noise_and_delta(site):
    site.context = replace(site.context, began_with_fixed_delta=False)
    count = site.register(site.publish(has_fixed_delta=False)).samples
    steps = 2 * site.task(1).specification.epochs
    assert site.train(1, 1).noise.size == pytest.approx(np.sqrt(steps / cost_at(2, delta_of(count))))
    assert site.budget()["delta"] == delta_of(count)
    site.register(site.publish())


def test_a_limit_equal_to_an_older_tasks_epsilon_pays_for_the_count_with_more_noise(site):
    site.context = replace(site.context, began_with_fixed_delta=False, limit=2)
    site.register(site.publish(has_fixed_delta=False))
    for number in (1, 2):
        site.train(1, number)
    assert site.budget()["epsilon"] == pytest.approx(2)


def test_training_a_round_again_after_a_restore_does_not_erase_its_first_charge(site):
    site.register(0)
    backup = site.home.privacy_ledger.read_bytes()
    costs = [site.train(0, 1).entry.cost]
    site.home.privacy_ledger.write_bytes(backup)
    costs += [site.train(0, number).entry.cost for number in (1, 2)]
    assert COUNT_COST + sum(costs) == pytest.approx(cost_at(2, 1e-5))
    assert site.budget()["epsilon"] == pytest.approx(2)


def test_a_restore_moves_neither_a_dataset_nor_its_charges_to_a_new_budget(site):
    site.command("data", "add", "march", patients(site.folder, "march"), "--disjoint")
    site.register(site.publish())
    site.train(1, 1)
    spent = site.budget()["epsilon"]
    site.home.privacy_ledger.unlink()
    site.change(1, participant=replace(site.task(1).participant, is_leaving=True))
    site.register(1, "march")
    assert site.budget()["epsilon"] == pytest.approx(spent)
    assert "cannot move" in refused(site, "data", "policy", "shard", "--disjoint")


def test_a_stale_ledger_does_not_bring_back_a_tasks_earlier_dataset(site):
    site.command("data", "add", "consented", patients(site.folder, "north", 50))
    site.register(0)
    backup = site.home.privacy_ledger.read_bytes()
    site.register(0, "consented")
    site.home.privacy_ledger.write_bytes(backup)
    assert site.train(0, 1).entry.dataset == "consented"


def test_images_stay_protected_as_a_copy_and_without_the_ledger(site):
    for seed, name in enumerate(("public", "scans")):
        inputs = np.random.default_rng(seed).random((60, 1, 1, 2), "f4")
        store_dataset(
            site.gate.store,
            GateContext(),
            name,
            split_off_tests(LabelledData(inputs, np.arange(60) % 2, ("healthy", "ill"))),
        )
    site.register(site.publish(**PLAIN), "public")
    site.register(site.publish(schema=NO_BLOB), "scans")
    site.command("data", "add", "copy", site.gate.store.path("scans"))
    site.home.privacy_ledger.unlink()
    required = [site.gate.requires_privacy(site.context, name) for name in ("public", "scans", "copy")]
    assert required == [False, True, True]


def test_the_noise_of_a_tiny_epsilons_count_does_not_change_the_limits_delta(site, monkeypatch):
    monkeypatch.setattr("bflnode.node.privacy.gate.noisy_count", lambda *_: 5437)
    site.context = replace(site.context, began_with_fixed_delta=False)
    site.command("data", "add", "small", patients(site.folder, "small", 50))
    assert site.register(site.publish(epsilon_milli=1), "small").samples == 5437
    assert site.budget()["delta"] == delta_of(100)


def test_a_separate_budget_declared_before_a_restored_chain_has_caught_up_is_not_usable(site):
    site.register(0)
    shutil.rmtree(site.home.privacy_ledger.parent)
    site.command("data", "policy", "shard", "--disjoint")
    with pytest.raises(PolicyError, match="was used under the home's privacy budget"):
        site.register(site.publish())


def test_exact_sums_on_unknown_data_advise_leaving_because_no_approval_resumes_them(tmp_path):
    site = Site(tmp_path, settings='rounds = 2\nepsilon = 0\nsolver = "newton"')
    site.command("data", "policy", "shard", "--privacy", "optional")
    number = site.publish()
    approve(site.gate, site.context, site.task(number), "shard", Consent.EXACT, named=["unmasked-sums"])
    site.register(number)
    site.home.privacy_ledger.unlink()
    site.home.data_key_file.unlink()

    with pytest.raises(
        PolicyError, match=f"no record .* run `bflnode task leave {site.task(number).key[:12]}`"
    ) as said:
        site.train(number, 1)
    assert "task approve" not in str(said.value)
    with pytest.raises(PolicyError, match="has changed since it was registered"):
        approve(site.gate, site.context, site.task(number), "shard", Consent.EXACT)


def test_a_founding_task_does_not_fall_back_to_the_first_dataset_if_there_was_another(site):
    site.command("data", "add", "consented", patients(site.folder, "north", 50), "--privacy", "required")
    site.register(0, "consented")
    shutil.rmtree(site.home.root / "data")
    site.home.data_key_file.unlink()
    site.command("data", "add", "shard", patients(site.folder, "north"))
    with pytest.raises(PolicyError, match="no record of the dataset"):
        site.train(0, 1)


def test_a_policy_file_that_cannot_be_examined_is_not_taken_for_a_missing_one(site):
    site.home.policy_file.unlink(missing_ok=True)
    site.home.policy_file.symlink_to(site.home.policy_file)
    with pytest.raises(StorageError, match="reading the dataset policies"):
        site.register(0)

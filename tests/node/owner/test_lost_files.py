"""The loss of the policy file, the withdrawal list or the ledger is named, and lifts no restriction."""

from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import account_text
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.journal import Journal
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.datasets.recorded_policy import recorded_policy
from bflnode.node.privacy.policy import Policy, PolicyError, load_policies
from bflnode.node.runtime.health.findings import Cause
from tests.node.command_line import complaint, run
from tests.node.nodes import opened
from tests.node.privacy.sites import Site, patients

pytestmark = pytest.mark.slow


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path, settings="rounds = 3")


def said(site, *words):
    return " ".join(run(*words, "--home", site.home.root).output.split())


def faults(site):
    return " ".join(f"{fault.text}: {fault.advice}" for fault in data_faults(site.home))


async def holds(site):
    async with opened([site.home]) as [node]:
        assert Cause.DATA_HOLD not in [one.cause for one in node.watch.warnings(is_owner=False)]
        return " ".join(str(one) for one in node.watch.warnings() if one.cause is Cause.DATA_HOLD)


def test_a_dataset_without_its_policy_releases_nothing_until_the_policy_is_set_again(site):
    site.command("data", "policy", "shard", "--privacy", "required", "--no-exact", "--requesters", "north")
    before, text = load_policies(site.home), "the policy of dataset shard is missing from"
    site.register(0)
    for lose in (site.home.policy_file.unlink, site.home.policy_file.touch):
        lose()
        with pytest.raises(PolicyError, match=f"{text} .* `bflnode data policy shard --privacy required`"):
            site.train(0, 1)
    site.command("data", "add", "shard", patients(site.folder, "north"), "--force")
    for output in (said(site, "data", "policy"), said(site, "data", "list"), faults(site), trio.run(holds, site)):
        assert text in output
    site.command("data", "policy", "shard", "--privacy", "required")
    assert (load_policies(site.home), faults(site)) == (before, "")
    site.train(0, 1)


def test_an_entry_can_be_edited_by_hand_and_a_misspelt_one_is_shown(site):
    site.command("data", "policy", "shard", "--privacy", "required")
    site.home.policy_file.write_text('[datasets.Shard]\nprivacy = "required"\n')
    assert ["unknown dataset Shard" in said(site, "data", verb) for verb in ("policy", "list")] == [True, True]
    site.home.policy_file.write_text('[datasets.shard]\nprivacy = "optional"\n')
    site.register(0)


def test_the_ledger_records_every_field_of_a_policy(site):
    store, accounts = site.gate.store, (account_text(site.home.load_account()), account_text(b"r" * 32))
    strict = Policy(requesters=accounts, peers=accounts, min_colluders=0, min_cell=9, max_leverage=0.5, unit="a; b")
    for policy in (strict, Policy(privacy="required", asks_exact=True), Policy(exact=True), Policy()):
        store.set_policy("shard", policy)
        assert recorded_policy(store.ledger, "shard") == policy
    site.home.policy_file.unlink()
    assert not store.has_lost_policy("shard")


def test_a_missing_withdrawal_list_is_named_and_its_confirmation_counts_the_loss(site):
    site.command("data", "withdraw", "north7", "--yes")
    site.home.withdrawal_file.unlink()
    text, add = "withdrawals.json is missing", ("data", "add", "shard", patients(site.folder, "north"), "--force")
    with pytest.raises(PolicyError, match=text):
        site.register(0)
    refusal = complaint(run(*add, "--home", site.home.root), 1)
    for output in (refusal, said(site, "data", "list"), faults(site), trio.run(holds, site)):
        assert text in output
    confirmation = said(site, "data", "withdraw", "--confirm-list", "--dry-run")
    assert "has 0 people. It lacks 1 withdrawal that the privacy ledger records." in confirmation
    site.command("data", "withdraw", "north7", "--allow-unknown", "--yes")
    assert "was lost, or replaced by an older one" in faults(site)
    refused = run("data", "withdraw", "--confirm-list", "--yes", "--home", site.home.root)
    assert (refused.exit_code, refused.stderr.endswith("--confirm withdrawals`\n")) == (1, True)
    assert "was lost, or replaced by an older one" in faults(site)
    site.command("data", "withdraw", "--confirm-list", "--yes", "--confirm", "withdrawals")
    assert (site.command(*add)["withdrawn_rows"], faults(site)) == (1, "")
    site.register(0)


@pytest.mark.parametrize("is_truncated", [False, True])
def test_doctor_reports_a_ledger_that_has_lost_entries(site, is_truncated):
    ledger = site.home.privacy_ledger
    start = ledger.read_bytes()
    site.register(0)
    site.train(0, 1)
    assert faults(site) == ""
    if is_truncated:
        ledger.write_bytes(start)
    else:
        ledger.unlink()
        assert "has lost entries" in faults(site)
    recover(site.gate.store, site.context)
    assert ([fault.kind for fault in data_faults(site.home)], "has lost entries" in faults(site)) == (["privacy"], True)


def test_the_metrics_of_a_numeric_target_do_not_make_a_task_a_recipe_of_an_old_version(site):
    site.register(0)
    entry = site.gate.plan_model(site.context, site.task(0), 1).entry
    site.gate.release(site.context, site.task(0), replace(entry, base="00" * 32))
    Journal(site.home.rounds).update(Slot(site.task(0).id, 1, 0), reported={"post": {"rmse": 1.0}})
    assert data_faults(site.home) == []

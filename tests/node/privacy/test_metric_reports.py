"""A site's reports for model selection: consent, the cut-off, noise and its charge, and masks."""

import secrets
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.selection_terms import MILLIONTHS, Report
from bflnode.consensus.chain.sum_terms import LATEST_VERSION, Method, SumTerms
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.rounds.duties import CohortMember, MaskUpdate
from bflnode.fl.data.samples import LabelledData, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.scoring.site_metric import bounded_metric, metric_bound
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.enrolment import Consent
from bflnode.node.privacy.disclosure.supplied_weights import DEFAULT_SEED
from bflnode.node.privacy.outputs.masks import masked_report, public_key, view_of
from bflnode.node.privacy.outputs.metric_reports import NoReportError, Reporter, noisy_report
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.tasks.assembly import resolve_settings
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.task_file import TaskSettings, parse_settings
from tests.node.privacy.sites import Site

CHAIN, OWN = bytes(32), bytes([1]) * 32


def consenting(folder, settings):
    site = Site(folder, settings=f'rounds = 3\nselect = "accuracy"\n{settings}')
    with pytest.raises(PolicyError, match=r"published permanently.*--share-metrics"):
        site.register(0)
    [pending] = site.command("task", "pending")
    assert "--share-metrics" in pending["obstacle"]
    site.command("task", "approve", 0, "--share-metrics")
    site.register(0)
    return site, Reporter(site.gate, CHAIN, OWN)


def submit(site, reporter, number, samples=50, attempt=0):
    slot = Slot(site.task(0).id, number, attempt)
    planned = reporter.plan(site.context, site.task(0), slot)
    reporter.submit(site.context, site.task(0), planned, samples, 0.5)
    return planned, reporter.stored(slot)


def test_a_report_without_noise_needs_consent_and_twenty_samples(tmp_path):
    site, reporter = consenting(tmp_path, "epsilon = 0")
    with pytest.raises(NoReportError, match="19 test samples"):
        submit(site, reporter, 2, samples=19)
    assert Report.from_bytes(submit(site, reporter, 2, samples=20)[1]) == Report(20, 10 * MILLIONTHS)


def test_a_report_without_noise_honours_a_raised_min_cell(tmp_path):
    site, reporter = consenting(tmp_path, 'epsilon = 0\nsolver = "gradient"')
    site.command("data", "policy", "shard", "--min-cell", 30)
    with pytest.raises(NoReportError, match="29 test samples, and a report needs 30"):
        submit(site, reporter, 2, samples=29)
    assert Report.from_bytes(submit(site, reporter, 2, samples=30)[1]).samples == 30


def test_updates_and_reports_together_spend_the_tasks_epsilon_once(tmp_path):
    site, reporter = consenting(tmp_path, "epsilon = 2")
    with pytest.raises(NoReportError, match="did not train"):
        submit(site, reporter, 2)
    loss = 0.0
    for number in (1, 2, 3):
        loss += site.train(0, number).noise.size ** -2
        with pytest.raises(NoReportError, match="being repeated"):
            submit(site, reporter, number + 1, attempt=1)
        planned, sent = submit(site, reporter, number + 1, samples=3)
        loss += planned.cost
        assert Report.from_bytes(sent).total != 1.5 * MILLIONTHS
        with pytest.raises(NoReportError, match="second report"):
            submit(site, reporter, number + 1)
    assert loss == pytest.approx(site.task(0).cost(site.task(0).participant.samples).models, rel=1e-5)
    assert site.budget()["epsilon"] == pytest.approx(2, abs=0.01)


def test_the_noise_has_the_deviation_of_its_cost():
    reports = [noisy_report(100, 1.0, 4.0, 0.01, bytes([n % 256, n // 256])) for n in range(2000)]
    totals = np.array([one.total / MILLIONTHS / 4 for one in reports])
    rests = np.array([one.samples for one in reports]) - totals
    assert (totals.mean(), rests.mean()) == pytest.approx((25, 75), abs=1)
    assert (totals.std(), rests.std()) == pytest.approx((10, 10), rel=0.06)


def test_a_person_counts_once_however_many_and_however_wrong_the_rows():
    units = np.array([7, 7, 7, 9], np.uint64)
    test = LabelledData(np.zeros((4, 1, 1, 1), np.float32), np.array([0, 0, 0, 1]), ("a", "b"), units=units)
    outputs = np.array([[0, 1e9], [np.nan, np.inf], [-np.inf, 0], [0, 1e9]])
    assert bounded_metric("accuracy", outputs, test) == (2, 0.5)
    assert bounded_metric("loss", outputs, test) == (2, pytest.approx(metric_bound("loss", 2) / 2))


def test_masks_cancel_and_need_a_cohort_that_hides_the_report(tmp_path):
    site, reporter = consenting(tmp_path, "epsilon = 2")
    task = site.task(0)
    site.change(0, terms=replace(task.terms, sums=replace(task.terms.sums, is_masked=True)))
    with pytest.raises(PolicyError, match="go into sums"):  # another risk is another consent
        site.train(0, 1)
    with site.gate.ledger.locked():
        site.gate.ledger.append(replace(site.gate.ledger.binding(task.key), consents=("pooled-metrics",)))
    site.train(0, 1)
    assert submit(site, reporter, 2)[1] == b""
    keys = {bytes([n]) * 32: secrets.token_bytes(32) for n in (1, 2, 3)}
    cohort = tuple(CohortMember(account, public_key(secret), 100) for account, secret in keys.items())
    duty = MaskUpdate(Slot(task.id, 2, 0), CHAIN, CHAIN, cohort, task.specification, site.task(0).terms, 0)

    def mask(**changes):
        return reporter.mask(site.context, site.task(0), replace(duty, **changes), keys[OWN])

    with pytest.raises(PolicyError, match="too few"):
        mask(cohort=cohort[:2])
    whole, view = Report.from_bytes(mask()), view_of(CHAIN, duty.slot, CHAIN, CHAIN, cohort)
    assert abs(whole.samples) > 2**64
    for account in list(keys)[1:]:
        whole += masked_report(Report(0, 0), account, keys[account], cohort, view)
    assert abs(whole.samples) < 1000
    assert mask(slot=Slot(task.id, 2, 1)) == b""


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"patience": 3}, "no effect without select"),
        ({"select": "dice"}, "not a metric of this model"),
        ({"select": "auc", "epsilon": 2}, "noise protects only"),
        ({"select": "dice", "recipe": "code", "architecture": ""}, "needs a direction"),
        ({"select": "loss", "evaluate": "model"}, "is for a recipe's model"),
        ({"select": "loss", "evaluate": "model", "recipe": "code", "architecture": "", "rounds": 2}, "trains no model"),
    ],
)
def test_unsupported_settings_are_refused_with_the_reason(settings, reason):
    with pytest.raises(TaskSettingsError, match=reason):
        resolve_settings(
            parse_settings({"name": "t", "reward": 1, "architecture": "mlp/1x8x8/10", **settings}), PUBLISHED
        )


def test_a_lower_minimum_needs_its_own_consent_and_yields_to_a_raised_min_cell(tmp_path):
    site = Site(
        tmp_path, settings='rounds = 3\nselect = "loss"\nepsilon = 0\nsolver = "gradient"\nmin_test_samples = 3'
    )
    with pytest.raises(AssertionError, match="--share-metrics --allow few-test-samples"):
        site.command("task", "approve", 0, "--share-metrics")
    site.command("task", "approve", 0, "--share-metrics", "--allow", "few-test-samples")
    site.register(0)
    reporter = Reporter(site.gate, CHAIN, OWN)
    with pytest.raises(NoReportError, match="needs 3"):
        submit(site, reporter, 1, samples=2)
    assert Report.from_bytes(submit(site, reporter, 1, samples=3)[1]).samples == 3
    site.command("data", "policy", "shard", "--min-cell", 10)
    with pytest.raises(NoReportError, match="needs 10"):
        submit(site, reporter, 2, samples=9)


def starting_from(site, seed):
    """A task with a perceptron, since a linear model starts from zeros whatever the seed."""
    number = site.publish()
    linear = site.task(number).specification
    specification = replace(linear, architecture=linear.architecture.replace("linear", "mlp"))
    weights = architecture(specification.architecture).initial_weights(seed)
    site.change(number, specification=replace(specification, initial_model=manifest_of([weights]).id))
    return number


def test_training_from_other_supplied_weights_is_a_repeated_query(tmp_path):
    site, _ = consenting(tmp_path, 'epsilon = 0\nsolver = "gradient"')

    def join(seed, *named):
        number = starting_from(site, seed)
        prepare_approval(
            site.gate, site.context, site.task(number), Choices("shard", named=("site-metrics", *named))
        ).record()
        site.register(number)

    for seed in (7, 7, TaskSettings.model_fields["seed"].default):
        join(seed)
    with pytest.raises(PolicyError, match="--share-metrics --allow repeated-query`"):
        join(8)
    join(8, "repeated-query")


def test_the_cut_off_counts_persons(tmp_path):
    site, reporter = consenting(tmp_path, 'epsilon = 0\nsolver = "gradient"')
    shard = site.gate.store.load("shard")
    train, test = (replace(one, units=np.arange(len(one), dtype=np.uint64) % 12) for one in (shard.train, shard.test))
    save_shard(site.gate.store.path("shard"), replace(shard, train=train, test=test, unit="id"))

    with pytest.raises(NoReportError, match="24 test samples are of 12 people"):
        submit(site, reporter, 1, samples=24)


@pytest.mark.parametrize("kinds", ["select select", "select analysis", "analysis select"])
def test_a_second_evaluation_needs_repeated_query_and_training_does_not(tmp_path, kinds):
    site, reporter = consenting(tmp_path, 'epsilon = 0\nsolver = "gradient"')
    sums = SumTerms(Method.EVALUATE, 1, is_masked=True, version=LATEST_VERSION)
    terms = {
        "select": {"selection": replace(site.task(0).terms.selection, trains=False)},
        "analysis": {"selection": None, "sums": sums},
    }

    def join(number, *named):
        task = site.task(number)
        consent, metrics = (Consent.EXACT, ()) if task.is_analysis else (Consent.NONE, ("site-metrics",))
        prepare_approval(site.gate, site.context, task, Choices("shard", consent, (*metrics, *named))).record()
        site.register(number)

    first, second = (site.publish(**terms[kind]) for kind in kinds.split())
    join(first)
    with pytest.raises(PolicyError, match="--allow repeated-query`"):
        join(second)
    join(second, "repeated-query")
    join(starting_from(site, DEFAULT_SEED))
    for task in (one for one in site.context.tasks if one.terms.selection):
        reporter.submit(site.context, task, reporter.plan(site.context, task, slot := Slot(task.id, 1, 0)), 50, 0.5)
        assert reporter.stored(slot)
    with pytest.raises(PolicyError, match="--allow repeated-query`"):
        join(site.publish(**terms["select"]))


def test_the_command_looks_up_repeated_query_without_demanding_exact(tmp_path):
    site, _ = consenting(tmp_path, 'epsilon = 0\nsolver = "gradient"')
    with pytest.raises(AssertionError, match="needs no consent named 'repeated-query'"):
        site.command("task", "approve", 0, "--share-metrics", "--allow", "repeated-query")

"""Crosses every kind of task with every policy and change of data, against the table that opens privacy-checks.md.

Each case asks a real home's gate for a registration and a round's update, with more and more consent, and reads the
releases from its ledger. `test_no_bypass` shows that nothing leaves a node without such an entry.
"""

import shutil
from contextlib import suppress
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import Participant, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB, SelectionTerms
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.owner.enrolment import Consent, approve, register
from bflnode.node.privacy import output_classes
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import withdraw
from bflnode.node.privacy.disclosure.consent import needed_consents
from bflnode.node.privacy.disclosure.risks import RISKS
from bflnode.node.privacy.ledger import RELEASES, Approval, Event
from bflnode.node.privacy.output_classes import OUTPUT_CLASSES
from bflnode.node.privacy.policy import Policy, PolicyError
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec

from .consortium import Consortium, colon_rows
from .test_differencing import COLUMNS, DEATH, SCHEMA

MODELS = {
    "gradient": None,
    "recipe": None,
    "newton": Method.NEWTON,
    "class-means": Method.CLASS_MEANS,
    "trees": Method.TREES,
    "gam": Method.GAM,
}
PLANS = {
    "describe": {"columns": ["age"]},
    "linear": {"outcome": "age", "formula": "sex", "site_effects": False},
    "logistic": {"outcome": "status", "event": "1", "formula": "sex"},
    "poisson": {"outcome": "age", "formula": "sex"},
    "cox": {**DEATH, "formula": "sex"},
}
ROWS = {
    "any model or analysis with an epsilon": [kind for kind in OUTPUT_CLASSES if kind[1]],
    "metrics with an epsilon": [("metrics", True)],
    "plain exact analysis or evaluation": [
        (one, False) for one in ("describe", "linear", "logistic", "cox", "evaluate")
    ],
    "any other exact analysis": [("poisson", False)],
    "Newton's sums, class means, boosted trees": [("newton", False), ("class-means", False), ("trees", False)],
    "exact metrics": [("metrics", False)],
    "gradient training, approved recipes": [("gradient", False), ("recipe", False)],
}
POLICIES = (
    ("`--privacy required`", {"privacy": "required"}),
    ("default, `--ask-exact`", {}),
    ("default, `--ask-exact`", {"privacy": "required", "asks_exact": True}),
    ("`--exact`", {"exact": True}),
    ("`--privacy optional`", {"privacy": "optional"}),
    ("`--min-cell` raised", {"privacy": "optional", "min_cell": 10}),
    ("other requesters", {"privacy": "optional", "requesters": (account_text(b"r" * 32),)}),
)


def promised():
    """The page's table, by row and column."""
    page = (Path(__file__).parents[3] / "docs" / "reference" / "privacy-checks.md").read_text()
    page = page.partition("## Classes of output")[2].partition("\n## ")[0]
    header, *rows = (line.strip("| ").split(" | ") for line in page.splitlines() if line.startswith("| "))
    return {row[0]: dict(zip(header, row, strict=True)) | {"other requesters": "no"} for row in rows}


class Hospital:
    """One of three sites. The chain has the task that is being tried, and those that were kept."""

    def __init__(self, folder):
        self.chain = Consortium(folder, colon_rows()[:180], replace(SCHEMA, columns=(COLUMNS[1], COLUMNS[5])), "id")
        self.site, self.earlier, self.numbers = self.chain.sites[0], (), count(1)
        self.site.home.confirm_withdrawals()
        self.code = tiny_recipe(folder / "recipe")
        RecipeStore(self.site.home).add(self.code, ["trial"], (), samples=42)
        self.set_policy(privacy="optional")

    def set_policy(self, **fields):
        self.site.gate.store.set_policy("trial", Policy(unit="id", **fields))

    def task(self, kind, is_private=False):
        view = self.chain.publish({"analysis": kind, **PLANS[kind]} if kind in PLANS else "evaluate").view
        terms, shape = replace(view.terms, epsilon_milli=100 * is_private, has_fixed_delta=is_private), {"rounds": 3}
        if kind == "metrics":
            terms = replace(terms, sums=None, selection=SelectionTerms("accuracy", True, 0, True))
        elif kind in MODELS:
            terms = replace(terms, sums=MODELS[kind] and SumTerms(MODELS[kind], 1, is_masked=kind == "trees"))
        if kind == "recipe":
            terms = replace(terms, schema=NO_BLOB, class_names=())
            shape |= {"architecture": tiny_spec(self.code).architecture_id, "classes": 1}
        members = tuple(one.account for one in self.chain.sites)
        return replace(view, terms=terms, specification=replace(view.specification, **shape), members=members)

    def context(self, *tasks):
        return GateContext(tasks=(*self.earlier, *tasks), limit=100.0)

    def least_consent(self, task, *, is_kept=False):
        """The cell of the table: the first step of the owner after which anything leaves."""
        gate, task = self.site.gate, replace(task, id=next(self.numbers).to_bytes(32))
        for cell, risks in (("yes", None), ("consent", ()), ("risk", ["changed-data"]), ("other risks", RISKS)):
            with suppress(PolicyError):
                if risks is not None:
                    named = [*needed_consents(gate.store, task), *risks]
                    approve(gate, self.context(task), task, "trial", Consent.EXACT, named=named)
                self.earlier += (self._play_round(task),) * is_kept
            if left := [one for one in gate.ledger.entries(task.key) if one.event in RELEASES]:
                assert Event.MODEL in {one.event for one in left}
                assert {one.cost is not None for one in left} == {task.is_private}
                return cell
        return "no"

    def _play_round(self, task):
        gate = self.site.gate
        body = register(gate, self.context(task), task, "trial", Approval.AUTOMATIC)
        assert max(body.histogram) - min(body.histogram) <= 1, "no class counts"
        own = Participant(self.site.account, body.samples, body.histogram, body.data_commitment, NO_BLOB, 0, False, 0)
        task = replace(task, participant=own)
        plan = gate.plan_model(self.context(task), task, 1)
        assert (plan.noise is not None, len(all_records(load_shard(plan.path)))) == (
            task.is_private,
            len(self.site.rows),
        )
        gate.release(self.context(task), task, plan.entry)
        cohort = task.members * task.is_masked
        return replace(task, is_open=False, status=TaskStatus.DONE, pinned=cohort, cohort=cohort)

    def replacement(self):
        self.site.rows.pop()
        self.site.add(self.chain.schema, unit="id")

    def withdrawal(self):
        store = self.site.gate.store
        withdraw(store, plan_withdrawal(store, self.context(), [self.site.rows.pop()["id"]], ""), is_node_running=False)

    def restore(self):
        """A copy of the home that lacks the privacy ledger and the pins."""
        root = self.site.home.root
        self.site.home = Home(shutil.copytree(root, root.with_name("restored")))
        self.site.lose_privacy_records()


def test_the_table_has_every_kind_of_task_with_its_class():
    table = promised()
    listed = {kind: table[row]["class"] for row, kinds in ROWS.items() for kind in kinds if kind[0] != "metrics"}
    assert (list(table), listed) == (list(ROWS), OUTPUT_CLASSES)
    methods = {one.name.lower().replace("_", "-") for one in Method} - {"mean"}
    assert {kind for kind, _ in OUTPUT_CLASSES} == methods | {"gradient", "recipe"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "is_restored"),
    [("", False), ("replacement", False), ("withdrawal", False), ("", True), ("withdrawal", True)],
)
def test_only_what_the_table_allows_leaves(tmp_path, change, is_restored):
    hospital, table = Hospital(tmp_path), promised()
    tasks = {(row, kind): hospital.task(*kind) for row, kinds in ROWS.items() for kind in kinds}
    assert hospital.least_consent(hospital.task("describe"), is_kept=True) == "consent"
    if change:
        getattr(hospital, change)()
    if is_restored:
        hospital.restore()
        assert set(map(hospital.least_consent, tasks.values())) == {"no"}
        hospital.site.home.confirm_withdrawals()
    wrong = []
    for column, fields in POLICIES:
        hospital.set_policy(**fields)
        for (row, kind), task in tasks.items():
            expected = table[row][f"after a {change}" if change and table[row][column] != "no" else column]
            if (found := hospital.least_consent(task)) != expected:
                wrong.append(f"{kind} under {fields}: {found}, not {expected}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("kind", ["evaluate", "newton", "gradient", "recipe"])
def test_every_output_without_noise_joins_the_history(tmp_path, kind):
    hospital = Hospital(tmp_path)
    hospital.least_consent(hospital.task(kind), is_kept=True)
    assert hospital.least_consent(hospital.task("describe")) == "consent"
    hospital.withdrawal()
    assert hospital.least_consent(hospital.task("describe")) == "risk"


def test_a_kind_without_a_class_releases_nothing(tmp_path, monkeypatch):
    hospital = Hospital(tmp_path)
    assert hospital.least_consent(hospital.task("cox", is_private=True)) == "no"
    monkeypatch.setattr(output_classes, "OUTPUT_CLASSES", {})
    assert hospital.least_consent(hospital.task("gradient")) == "no"

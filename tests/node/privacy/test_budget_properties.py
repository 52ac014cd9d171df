"""Random histories of imports, tasks, withdrawals, backups and restores, checked by an independent count."""

import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from bflnode.fl.dp.accounting import cost_at
from bflnode.node.privacy.policy import PolicyError
from tests.node.command_line import run

from .exports import NEWCOMERS, Hospital, showing_the_chain

NAMES = st.sampled_from(["shard", "a", "b"])

STEPS = st.one_of(
    st.tuples(st.just("add"), NAMES, st.sampled_from(["", "--new-persons", "--new-persons", "--disjoint"])),
    st.tuples(st.just("learn"), NAMES, st.sampled_from([1, 2, 3.9])),
    st.tuples(st.just("retrain"), NAMES, st.sampled_from([1, 2, 3.9])),
    st.tuples(st.just("retrain"), NAMES, st.just(2)),
    st.tuples(st.just("withdraw"), st.integers(0, NEWCOMERS).map(lambda half: 2 * half), st.booleans()),
    st.tuples(st.just("remove"), NAMES),
    st.tuples(st.just("backup")),
    st.tuples(st.just("restore"), st.integers(0, 3), st.sampled_from(["nothing", "exports", "confirmation"])),
)

RETRAIN = ("retrain", "shard", 2)


class Owner:
    """Takes each step, and follows the advice to give --new-persons. Any other refusal ends the step."""

    def __init__(self, site):
        self.site, self.period, self.latest, self.imports = site, 1, {}, []
        self._import("shard", 1)
        site.learn("shard", 2)
        self.backups = [(site.backup(), len(self.imports))]

    def add(self, name, option):
        self.period += 1
        self._import(name, self.period, *filter(None, [option]))

    def learn(self, name, epsilon):
        if name not in self.site.gate.store.names():
            return
        try:
            self.site.learn(name, epsilon)
        except PolicyError as refusal:
            if "--force --new-persons" in str(refusal) and self._import(name, self.latest[name], "--new-persons"):
                with suppress(PolicyError):
                    self.site.learn(name, epsilon)

    def retrain(self, name, epsilon):
        self.add(name, "--new-persons")
        self.learn(name, epsilon)

    def withdraw(self, person, returns):
        self._run("data", "withdraw", f"P{person}", "--allow-unknown", "--yes")
        if returns:
            self._run("data", "withdraw", f"P{person}", "--undo", "--yes")

    def remove(self, name):
        self._run("data", "remove", name)

    def backup(self):
        self.backups.append((self.site.backup(), len(self.imports)))

    def restore(self, index, remedy):
        folder, known = self.backups[index % len(self.backups)]
        self.site.restore(folder)
        for name, period, options in self.imports[known - 1 :] if remedy == "exports" else ():
            self._import(name, period, *options)
        if remedy == "confirmation":
            self.add("shard", "--confirm-lost")
        self.site.confirm()

    def _import(self, name, period, *options):
        result = self._run("data", "add", name, self.site.export(period), "--force", "--confirm", "records", *options)
        if result.exit_code and "give --new-persons" in result.output:
            return self._import(name, period, *options, "--new-persons")
        if not result.exit_code:
            self.latest[name] = period
            self.imports.append((name, period, options))
        return not result.exit_code

    def _run(self, *words):
        result = run(*words, "--home", self.site.home.root)
        assert result.exit_code in (0, 1), result.output
        assert "unexpected" not in result.output
        return result


def history(steps, absent=None):
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        site = Hospital(Path(folder), absent)
        showing_the_chain(patch, lambda: site)
        owner = Owner(site)
        for action, *arguments in steps:
            getattr(owner, action)(*arguments)
    return site


def three_budgets(remedy):
    first = [("retrain", "shard", 2), ("retrain", "a", 3.9), ("restore", 0, remedy)]
    return [*first, ("retrain", "b", 3.9), ("retrain", "shard", 1), ("retrain", "a", 1)]


@pytest.mark.slow
@settings(deadline=None, max_examples=settings().max_examples // 3, suppress_health_check=list(HealthCheck))
@given(st.lists(STEPS, min_size=6, max_size=14), st.integers(0, 2 * NEWCOMERS).map(lambda half: 2 * half + 1))
@example(three_budgets("nothing"), 31)
@example(three_budgets("exports"), 61)
@example([RETRAIN, ("restore", 0, "nothing"), ("retrain", "a", 3.9)], 1)
@example([RETRAIN, ("restore", 0, "confirmation"), ("retrain", "a", 3.9)], 1)
@example([("add", "a", "--new-persons"), ("backup",), ("learn", "a", 3.9), ("restore", 1, "nothing"), RETRAIN], 33)
@example([("add", "shard", ""), ("add", "a", "--new-persons"), ("learn", "a", 3.9), ("learn", "shard", 2)], 33)
def test_no_person_exceeds_the_limit_and_removing_one_changes_no_other_persons_budget(steps, absent):
    site = history(steps)
    assert max(sum(costs.values()) for costs in site.spent.values()) <= cost_at(4, 1e-5) * (1 + 1e-6)
    others = {person: budgets for person, budgets in site.budgets().items() if person != absent}
    assert history(steps, absent).budgets() == others


@pytest.mark.slow
def test_the_histories_reach_further_budgets_after_a_restore():
    assert {name for budgets in history(three_budgets("exports")).budgets().values() for name in budgets} == {
        "",
        "a",
        "b",
    }

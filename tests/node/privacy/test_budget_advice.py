"""The number of further tasks and the largest epsilon, as approvals and refusals state them, hold at the real gate."""

import re
from dataclasses import replace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from bflnode.node.owner.enrolment import Consent, approve, gate_refusal
from bflnode.node.owner.overview import offer
from bflnode.node.privacy.budget_text import cost_text
from bflnode.node.privacy.policy import PolicyError

from .sites import Site, patients


@pytest.fixture(scope="module")
def new_site(tmp_path_factory):
    """Resets one home to its state after founding, with a second dataset whose count is not published."""
    site = Site(tmp_path_factory.mktemp("budget"))
    site.command("data", "add", "later", patients(site.folder, "later"))
    ledger, context = site.home.privacy_ledger.read_bytes(), site.context

    def reset(limit):
        site.home.privacy_ledger.write_bytes(ledger)
        site.context = replace(context, limit=limit)
        return site

    return reset


def refusal(site, epsilon_milli, name):
    task = site.task(site.publish(epsilon_milli=epsilon_milli))
    return gate_refusal(site.gate, site.context, task, name, Consent.NONE, named=())


def take_part(site, number, name):
    approve(site.gate, site.context, site.task(number), name)
    site.register(number, name)
    for round_ in (1, 2):
        site.train(number, round_)
    site.change(number, is_open=False)


@settings(max_examples=20, deadline=None)
@given(
    limit=st.floats(2.0, 8.0),
    earlier=st.lists(st.integers(50, 3000), max_size=3),
    name=st.sampled_from(["shard", "later"]),
)
@example(limit=4.0, earlier=[2000, 2000, 2000], name="later")
@example(limit=4.0, earlier=[2000, 2000, 2000], name="shard")
@example(limit=2.0, earlier=[1990], name="later")
def test_the_advised_epsilon_runs_to_the_end_and_the_next_larger_one_is_refused(new_site, limit, earlier, name):
    site = new_site(limit)
    for epsilon_milli in earlier:
        if not refusal(site, epsilon_milli, "shard"):
            take_part(site, len(site.context.tasks) - 1, "shard")

    advice = re.search(r"with epsilon ([\d.]+), the largest that fits|no smaller epsilon", refusal(site, 9000, name))
    advised = round(1000 * float(advice[1] or 0))

    assert refusal(site, advised + 10, name)
    if advised:
        take_part(site, site.publish(epsilon_milli=advised), name)
        assert site.budget()["epsilon"] <= limit + 1e-6


def test_a_used_up_budget_advises_no_epsilon(new_site):
    site = new_site(2.0)
    take_part(site, site.publish(), "shard")
    assert "no smaller epsilon fits either, so reject the task" in refusal(site, 2000, "later")


def test_the_number_of_further_tasks_counts_down_to_the_refusal(tmp_path):
    site, texts = Site(tmp_path), []
    for quarter in range(3):
        site.command("data", "add", "shard", patients(tmp_path, "north", 210 + quarter), "--force")
        number = site.publish()
        texts.append(
            re.search("budget for (.*?)[)]", cost_text(offer(site.gate, site.context, site.task(number), "shard")))[1]
        )
        take_part(site, number, "shard")
    assert texts == ["2 more such tasks", "1 more such task", "no more such tasks"]

    fourth = site.task(site.publish())
    assert "tasks_left" not in offer(site.gate, site.context, fourth, "shard")
    with pytest.raises(PolicyError, match=r"epsilon 1\.\d+, the largest that fits"):
        approve(site.gate, site.context, fourth, "shard")
    assert "tasks_left" not in offer(site.gate, replace(site.context, limit=0.0), fourth, "shard")

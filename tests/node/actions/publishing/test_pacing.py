"""The plan's epsilons for 12 and 24 tasks hold at the real gate, with a new export before each task."""

from dataclasses import replace

import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.node.actions.publishing.pacing import dataset_epsilons
from bflnode.node.actions.publishing.quote import _pacing_text
from bflnode.node.owner.enrolment import Consent, gate_refusal
from tests.node.privacy.sites import Site

MODELS = {
    "linear": "",
    "gam": 'architecture = "gam"',
    "shared noise": 'architecture = "gam"\nshared_noise = true',
}


def new_site(folder, settings):
    """Its founding task has ended after the registered count."""
    site = Site(folder, names=("north", "south", "east"), settings=settings)
    site.change(0, is_open=False)
    return site


def completed_tasks(site, epsilon, most):
    """Run whole tasks, each on a new version of the dataset, until the gate refuses one."""
    store = site.gate.store
    for done in range(most):
        shard = load_shard(store.path("shard"))
        fewer = replace(shard, train=shard.train.take(range(len(shard.train) - 1)))
        store.save("shard", fewer, store.policy("shard"))
        number = site.publish(epsilon_milli=round(1000 * epsilon))
        if refusal := gate_refusal(site.gate, site.context, site.task(number), "shard", Consent.NONE, named=()):
            assert "training.epsilon is 4" in refusal
            return done
        site.register(number)
        for round_ in range(1, site.task(number).specification.rounds + 1):
            site.train(number, round_)
        site.change(number, is_open=False)
    return most


@pytest.mark.slow
@pytest.mark.parametrize(("model", "earlier"), [("linear", 0), ("gam", 1), ("shared noise", 0)])
def test_exactly_so_many_tasks_fit_at_the_advised_epsilon(tmp_path, model, earlier):
    site = new_site(tmp_path, MODELS[model])
    assert completed_tasks(site, 2, earlier) == earlier
    draft = site.task(site.publish())
    advice = dataset_epsilons(site.gate, site.context, draft, "shard")
    ledger, context = site.home.privacy_ledger.read_bytes(), site.context

    def fitting(epsilon):
        site.home.privacy_ledger.write_bytes(ledger)
        site.context = context
        return completed_tasks(site, epsilon, 30)

    assert [fitting(one["epsilon"]) for one in advice] == [one["tasks"] for one in advice] == [12, 24]
    assert fitting(advice[0]["epsilon"] + 0.01) == 11


@pytest.mark.parametrize(
    ("epsilons", "text"),
    [
        ((0.01, 0), "dataset a has budget for 12 such tasks at epsilon 0.01; below about 1.3, a bad export no longer"),
        ((0, 0), "no epsilon gives dataset a budget for 12 such tasks"),
    ],
)
def test_an_epsilon_of_zero_is_never_advised(epsilons, text):
    advice = [{"tasks": tasks, "epsilon": one} for tasks, one in zip((12, 24), epsilons, strict=True)]

    assert _pacing_text({"dataset": "a", "epsilons": advice, "min_cancelling_epsilon": 1.3}).startswith(text)

"""No hook can change what another hook reads, except through `state` and the tensors that `screen` replaces."""

import pytest

from bflnode.node.experiments.file import ExperimentError

from .test_own_rules import MINE, column, rows, run
from .test_own_rules import make as make
from .test_what_ran import global_model, report

SPOILING = """
def spoil(*models, data=()):
    for model in models if SPOILS else ():
        for name, tensor in model.items():
            if tensor.flags.writeable:
                tensor *= 0
            model[name] = 0 * tensor
    for samples in data if SPOILS else ():
        samples.inputs[:], samples.labels[:] = 0, 0

def spoiling(hook, spoils_updates=True):
    def own(self, gathered, *result):
        answer = getattr(super(Mine, self), hook)(gathered, *result)
        for update in gathered.sent:
            spoil(update.received, *[update.tensors] * spoils_updates)
        spoil(*(one for given in result for one in (*given.received, given.newcomers)))
        spoil(data=[gathered.data(), gathered.data(0), gathered.probe])
        return answer
    return own

def at_client(hook):
    def own(self, local):
        answer = getattr(super(Mine, self), hook)(local)
        spoil(local.received, local.kept, data=[local.shard.train, local.shard.test])
        return answer
    return own

class Mine(BASE):
    name = "mine"
    screen = spoiling("screen", spoils_updates=False)
    cluster, aggregate, pay, fee, elect = map(spoiling, ["cluster", "aggregate", "pay", "fee", "elect"])
    train, personal_model, general_model = map(at_client, ["train", "personal_model", "general_model"])
    if BASE is Wang:
        false_updates, contributions, reputation = map(spoiling, ["false_updates", "contributions", "reputation"])

    def select(self, gathered, result):
        losses = [gathered.loss(model, 0) for model in (result.newcomers, *(one.tensors for one in gathered.sent))]
        return range(2 + int(1e6 * sum(losses)) % 3)

class Edits(Attack):
    name = "edits"
    def send(self, seen):
        spoil(seen.own.received, seen.honest[0].tensors)
        return {name: 1.5 * tensor for name, tensor in seen.own.tensors.items()}
"""


@pytest.mark.parametrize(("base", "entry"), [("Bfln", {"clusters": 2}), ("Wang", {"evaluations": 4})])
def test_hooks_that_spoil_their_arguments_change_no_result(make, base, entry):
    def results(spoils):
        rules, settings = f"SPOILS, BASE = {spoils}, {base}\n{SPOILING}", {"clients": 4, "rounds": 2}
        folder = run(make(rules, [{"name": "mine", **entry}], str(spoils), attack={"name": "edits"}, **settings))
        scores = [column(folder, "clients.csv", name) for name in ("received", "post", "global", "loss", "cluster")]
        return scores, column(folder, "rounds.csv", "head"), rows(folder, "payouts.csv")

    assert results(True) == results(False)


def test_a_model_that_is_also_in_the_state_stays_as_aggregate_returned_it(make):
    rules = f"""{MINE}
    def aggregate(self, gathered):
        gathered.state["model"] = {{name: np.ones_like(one) for name, one in gathered.sent[0].tensors.items()}}
        return same_for_all(gathered, gathered.state["model"])
    def fee(self, gathered, result):
        gathered.state["model"]["decision.bias"] *= 0
        return 0
"""

    assert global_model(run(make(rules, rounds=1)))["decision.bias"].tolist() == [1] * 10


def test_the_tensors_that_screen_replaces_are_aggregated_and_reported(make):
    rules = f"""{MINE}
    def screen(self, gathered):
        for update in gathered.sent:
            update.tensors["decision.bias"] = np.full(10, 2.0)
        return range(6)
"""

    folder = run(make(rules, rounds=1))

    assert global_model(folder)["decision.bias"].tolist() == [2] * 10
    assert "mean; updates changed by screen" in report(folder)[0]


@pytest.mark.filterwarnings("ignore:The given NumPy array is not writable")
@pytest.mark.parametrize(
    ("base", "hook", "model"),
    [
        ("Mechanism", "aggregate", "given[0].sent[0].tensors"),
        ("Mechanism", "pay", "given[1].newcomers"),
        ("Mechanism", "train", "given[0].received"),
        ("Mechanism", "personal_model", "given[0].received"),
        ("Attack", "send", "given[0].honest[0].tensors"),
    ],
)
def test_a_write_through_torch_is_refused(make, base, hook, model):
    rules = f"""import torch
class Mine({base}):
    name = "mine"
    def {hook}(self, *given):
        torch.from_numpy({model}["decision.bias"]).add_(1)
        return {base}.{hook}(self, *given)
"""
    settings = {"methods": ["fedavg"], "attack": {"name": "mine"}} if base == "Attack" else {}

    with pytest.raises(ExperimentError, match=f"{hook}.* changed a read-only array"):
        run(make(rules, rounds=1, **settings))

"""An experiment reports what really ran: hooks, aggregation functions, attackers, and runs that diverge."""

import re
import sys

import numpy as np
import pytest

from bflnode.fl.simulation.client_round import read_tensors
from bflnode.methods import ClientUpdate
from bflnode.node.experiments.chain import VirtualChain, VoidRoundError
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.store import describe, open_folder

from .test_own_rules import MINE, column, hook, rows, run
from .test_own_rules import make as make

BATCH_NORM = """from torch import nn
def build_model():
    return nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(256, 10))
"""
MOMENTUM = f"""{MINE}
    def aggregate(self, gathered):
        mean = np.mean([update.delta for update in gathered.sent], axis=0)
        step = gathered.state["velocity"] = 0.9 * gathered.state.get("velocity", 0) + mean
        return same_for_all(gathered, gathered.sent[0].with_delta(step))
"""
MEDIAN = """class Median(Method):
    def aggregate(self, gathered):
        return same_for_all(gathered, gathered.sent[0].with_delta(np.median([u.delta for u in gathered.sent], axis=0)))
"""
SGD = {"epochs": 1, "device": "cpu", "optimiser": "sgd", "learning_rate": 0.1}


@pytest.fixture
def recipe(tmp_path):
    def written(source=BATCH_NORM):
        (tmp_path / "net").mkdir(exist_ok=True)
        (tmp_path / "net" / "recipe.py").write_text(source)
        return "net"

    return written


def report(folder):
    (numbers,) = write_report([folder], folder.path, with_plots=False)["experiments"]
    return (folder.path / "report.md").read_text().replace("\\", ""), numbers


def heads(folder):
    return [one["head"] for one in describe(folder)["runs"]]


def global_model(folder, index=0):
    files = folder.run(folder.plans[index])
    return read_tensors(files.model(files.state().newcomers))


def test_server_momentum_keeps_batch_norm_working(make, recipe):
    training = {"epochs": 2, "learning_rate": 0.01, "batch_size": 16}

    folder = run(make(MOMENTUM, recipe=recipe(), rounds=5, clients=3, alphas=[0], training=training))

    assert min(map(float, column(folder, "rounds.csv", "received")[2:])) > 0.5
    text, _ = report(folder)
    assert "Mine.aggregate; median of BatchNorm's statistics" in text


def test_delta_has_no_statistics_and_with_delta_takes_both_lengths():
    def model(weight, variance):
        return {"a.running_var": np.float32([variance]), "a.weight": np.float32([weight])}

    update = ClientUpdate(client=0, samples=1, histogram=(1,), received=model(1, 1), tensors=model(3, 0.5))

    assert update.delta.tolist() == [2]
    assert update.with_delta([10]) == update.with_delta([-7, 10]) == model(11, 0.5)


@pytest.mark.parametrize(
    ("model", "expected"),
    [
        ("first.with_delta(first.delta)", [2, 5]),
        ("{k: v.copy() for k, v in gathered.sent[0].with_delta(first.delta).items()}", [2, 5]),
        ("first.with_delta(first.delta) and first.tensors", [1, 4]),
    ],
)
def test_a_model_from_with_delta_gets_the_median_statistics_of_its_clusters_accepted_updates(
    make, recipe, model, expected
):
    rules = f"""{MINE}
    def screen(self, gathered):
        for update, variance in zip(gathered.sent, (1, 2, 90, 4, 5, 60, 1000)):
            update.tensors["1.running_var"] = np.full(4, variance, np.float32)
        return range(6)
    def aggregate(self, gathered):
        models = {{label: {model} for label, first in enumerate(gathered.sent[::3])}}
        return by_cluster([0, 0, 0, 1, 1, 1], models)
"""

    folder = run(make(rules, recipe=recipe(), rounds=1, clients=7))

    files = folder.run(folder.plans[0])
    models = [read_tensors(files.model(files.state().received[client])) for client in (0, 3)]
    assert [one["1.running_var"][0] for one in models] == expected


@pytest.mark.parametrize(
    ("model", "variance"),
    [
        ("{k: v + 1e-3 if v.dtype.kind == 'f' else v for k, v in first.with_delta(first.delta).items()}", 3),
        ("first.with_delta(first.delta) and gathered.combined([0] * 5)[0]", 22),
    ],
)
def test_an_edited_model_from_with_delta_has_the_median_statistics_too(make, recipe, model, variance):
    rules = f"""{MINE}
    def screen(self, gathered):
        for update, variance in zip(gathered.sent, (100, 1, 2, 3, 4)):
            update.tensors["1.running_var"] = np.full(4, variance, np.float32)
        return range(5)
    def aggregate(self, gathered):
        first = gathered.sent[0]
        return same_for_all(gathered, {model})
"""

    folder = run(make(rules, recipe=recipe(), rounds=1, clients=5))

    assert global_model(folder)["1.running_var"].tolist() == [variance] * 4


def test_a_negative_variance_is_named_and_predicts_nothing(make, recipe, caplog):
    answer = "same_for_all(gathered, {k: -v if 'var' in k else v for k, v in gathered.sent[0].tensors.items()})"

    folder = run(make(hook("aggregate", answer), recipe=recipe(), rounds=2, clients=3))

    assert rows(folder, "rounds.csv", round=2)[0]["global"] == "0.000000"
    assert set(column(folder, "measures.csv", "received_log_loss", round=2)) == {"36.000000"}
    for text in (caplog.text, report(folder)[0]):
        assert "negative BatchNorm variance in mine-alpha0.5-seed1" in text
        assert "those samples count as misclassified" in text


@pytest.mark.parametrize("attack", ["noise", "sign-flip", "scale", "model-replacement"])
def test_built_in_attacks_leave_the_statistics_as_trained(make, recipe, attack):
    settings = {"recipe": recipe(), "rounds": 1, "clients": 3}
    same_data = "label-flip" if attack == "model-replacement" else "scale"
    plain = run(make(None, ["fedavg"], "plain", attack={"name": same_data}, **settings))

    attacked = run(make(None, ["fedavg"], attack={"name": attack, "strength": 30}, **settings))

    changed = {name for name, one in global_model(attacked).items() if (one != global_model(plain)[name]).any()}
    assert changed
    assert not any("running" in name for name in changed)


def test_a_hidden_hook_is_refused_and_the_advised_order_runs_it(make):
    rules = f'{MEDIAN}class Mine(Wang, Median):\n    name = "mine"\n    evaluations: int = 4\n'

    with pytest.raises(ExperimentError, match="would never call `aggregate` of Median, which Mechanism") as refusal:
        make(rules)

    advised = re.search(r"write `(.*?)`", str(refusal.value))[1]
    text, _ = report(run(make(rules.replace("class Mine(Wang, Median)", advised), rounds=1)))
    assert "| mine | no | its own screening | Wang.pay, checked by no ledger | Median.aggregate | its own |" in text


def test_a_built_in_aggregation_that_a_mechanism_hides_is_refused(make):
    with pytest.raises(ExperimentError, match=re.escape("write `class Mine(Paa, Wang)`")):
        make('from bflnode.fl.methods.paa import Paa\nclass Mine(Wang, Paa):\n    name = "mine"')


def test_a_hook_that_a_built_in_base_continues_with_is_not_hidden(make):
    rules = """class Counted(Method):
    def work(self, local):
        return super().work(local)
class Mine(FedAvg, Counted):
    name = "mine"
"""

    _, numbers = report(run(make(rules, rounds=2), jobs=2))

    assert numbers["methods"][0]["usage"]["hooks"] == {"Counted.work": 2}


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        (
            hook("payment", "{0: 1}"),
            "Mine.payment is no hook, and nothing calls it: correct its name (the hooks are st",
        ),
        (hook("payment", "(payment := {0: 1}) and payment"), "Mine.payment is no hook"),
        (f"{MINE}def elect(self, gathered, result): return 0", "the function elect is outside any class"),
        (f"{MOMENTUM}    def cluster(self, gathered): ...", "nothing calls Mine.cluster, because Mine.aggregate"),
        (hook("train", "None") + "    def work(self, local): ...", "nothing calls Mine.work, because Mine.train"),
    ],
    ids=["misspelt", "named like its variable", "outside", "cluster", "work"],
)
def test_a_function_that_nothing_calls_is_refused(make, rules, message):
    with pytest.raises(ExperimentError, match=re.escape(message)):
        make(rules)


def test_a_misspelt_property_of_an_attack_is_refused(make):
    rules = attack("send(self, seen)", "return {}") + "    @property\n    def rate_factor(self): return 9"

    with pytest.raises(ExperimentError, match=r"Mine\.rate_factor is no hook"):
        make(rules, ["fedavg"], attack={"name": "mine"})


def test_helpers_are_allowed_and_a_hook_that_a_run_did_not_reach_is_reported(make):
    rules = f"""{MINE}
    def aggregate(self, gathered):
        return super().aggregate(gathered) if gathered.round > 2 else same_for_all(gathered, self.first(gathered))
    def cluster(self, gathered):
        return [0] * len(gathered.sent)
    def first(self, gathered):
        return gathered.sent[0].tensors
    def _unused(self): ...
"""

    _, numbers = report(run(make(rules, rounds=2)))

    assert numbers["cautions"] == ["Caution: Mine.cluster was never called in the runs of mine."]
    assert numbers["methods"][0]["usage"]["hooks"] == {"Mine.aggregate": 2}


def test_attackers_are_counted_from_an_overridden_hostile(make):
    rules = """class Mine(Attack):
    name = "mine"
    def hostile(self, clients):
        return [0, 1, 2]
    def send(self, seen):
        return seen.own.received
"""

    folder = run(make(rules, ["fedavg"], attack={"name": "mine", "share": [0, 0.05]}, rounds=1, sample=2))

    text, numbers = report(folder)
    assert "3 of 6 clients attack with mine" in text
    assert {one["share"]: one["attackers"] for one in numbers["comparisons"]} == {0: 0, 0.05: 3}
    assert set(column(folder, "clients.csv", "hostile", attack="none")) == {"0"}


def test_each_method_has_its_own_robust_function_and_fallbacks_in_small_clusters_are_reported(make):
    methods = [{"name": "fedavg", "label": key, "robust": {"name": key}} for key in ("multi-krum", "median", "mean")]
    methods.append({"name": "paa", "clusters": 3, "robust": {"name": "krum"}})

    folder = run(make(None, methods, rounds=2))

    text, numbers = report(folder)
    used = {one["method"]: list(one["usage"]["functions"]) for one in numbers["methods"]}
    assert "median" in used.pop("paa")
    assert used == {key: [key] for key in ("multi-krum", "median", "mean")}
    assert "paa used the median in place of krum" in text
    assert "| multi-krum (hostile 0.2) | equal | none |" in text
    shared = run(make(None, ["fedavg", "local"], "shared", robust={"name": "multi-krum"}, rounds=2))
    assert heads(shared)[0] == heads(folder)[0]


@pytest.mark.parametrize(
    ("name", "robust", "message"),
    [
        ("fedavg", {"name": "krum", "hostile": 0.4}, "krum (hostile 0.4) is only the median for 6 updates per round"),
        ("paa", {"name": "trimmed-mean", "hostile": 0.1}, "is only the mean for 6 updates per round"),
        ("fedavg", {"name": "multi-krum", "hostile": 0.1}, "raise robust.hostile"),
        ("fedproto", {"name": "median"}, "fedproto averages no models, so median cannot apply"),
        ("local", {"name": "median"}, "local averages no models"),
    ],
)
def test_a_robust_function_that_cannot_apply_is_refused(make, name, robust, message):
    with pytest.raises(ExperimentError, match=re.escape(message)):
        make(None, [{"name": name, "robust": robust}])


def test_a_wrong_robust_table_names_its_method(make):
    with pytest.raises(ExperimentError, match=r"fedavg: robust\.hostile"):
        make(None, [{"name": "fedavg", "robust": {"hostile": 0.7}}])


def test_fedbn_without_batch_norm_is_reported_and_personalised_methods_are_not_equal(make):
    _, numbers = report(run(make(None, ["fedavg", "fedbn", "ditto"], rounds=2)))

    assert [line.split(", so")[0] for line in numbers["cautions"]] == [
        "Caution: the model has no BatchNorm",
        "Caution: fedavg-alpha0.5, fedbn-alpha0.5 have equal run hashes and scores (seed 1)",
    ]


@pytest.mark.slow
def test_the_table_has_each_methods_aggregation_and_weights(make):
    task = {"weighting": "samples", "clusters": 1, "server_optimiser": "adam"}
    methods = ["fedavg", {"name": "paa", "clusters": 2}, "prior-rows", "fedproto", "private", "local"]

    text, _ = report(run(make(None, methods, task=task, rounds=1)))

    table = [line.split(" | ") for line in text.split("## ")[1].splitlines() if line.startswith("| ")][1:]
    assert [(cells[4], cells[5]) for cells in table] == [
        ("mean; server optimiser adam (eta 0.03, beta1 0.9, beta2 0.99, tau 0.001)", "samples"),
        ("mean", "samples"),
        ("mean; 2 clusters", "equal"),
        ("mean; averaging by class; server learning rate 1.25", "equal"),
        ("mean of the clients' class prototypes", "-"),
        ("mean", "samples"),
        ("none", "-"),
    ]


def test_an_attacker_whose_own_training_diverges_is_named(make):
    attack = {"name": "learning-rate", "strength": 1e30}

    folder = run(make(None, ["fedavg"], attack=attack, training=SGD | {"epochs": 3}, rounds=1))

    assert "diverged in round 1 (the training of attacker 5 gave" in report(folder)[1]["cautions"][-1]


def averaged(expression):
    model = f"{{k: {expression} for k, v in gathered.combined([0] * 6)[0].items()}}"
    return "import torch\n" + hook("aggregate", f"same_for_all(gathered, {model})")


@pytest.mark.parametrize("expression", ["v.astype(np.float64)", "torch.tensor(v, requires_grad=True)", "v.tolist()"])
def test_an_aggregate_of_another_numeric_type_is_cast(make, expression):
    own, plain = run(make(averaged(expression), rounds=1)), run(make(averaged("v"), into="plain", rounds=1))

    assert heads(own) == heads(plain)


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        (averaged("v.ravel()"), r"aggregate returned tensor \S+ with the shape \(\d+,\): give \(\d+, \d+\)"),
        (averaged("None"), "aggregate returned a NoneType as tensor"),
        (averaged("v * np.nan"), "aggregate returned NaN or infinity in round 1"),
        (hook("aggregate", "same_for_all(gathered, {})"), "aggregate returned a model without the tensor"),
        (hook("aggregate", "same_for_all(gathered, gathered.sent[0].delta)"), "aggregate returned a model of type nd"),
        (hook("cluster", "{u.client: 0 for u in gathered.sent}"), "cluster returned a dict"),
        (hook("screen", "{u.client: False for u in gathered.sent}"), "screen returned a dict"),
        (hook("train", "None"), "train returned NoneType"),
    ],
)
def test_an_unusable_answer_stops_the_experiment_and_names_its_hook(make, rules, message):
    with pytest.raises(ExperimentError, match=message):
        run(make(rules, rounds=1))


def attack(name, body):
    return f'class Mine(Attack):\n    name = "mine"\n    def {name}:\n        {body}\n'


def test_poisoned_needs_an_answer_and_can_take_a_seed_per_client(make, tmp_path):
    settings = {"methods": ["fedavg"], "attack": {"name": "mine", "share": 0.34}, "rounds": 2}
    with pytest.raises(ExperimentError, match="poisoned returned NoneType"):
        run(make(attack("poisoned(self, shard)", "pass"), **settings))
    body = f"with open({str(tmp_path / 'seeds')!r}, 'a') as file: print(seed, file=file)\n        return shard"

    run(make(attack("poisoned(self, shard, seed)", body), **settings))

    seeds = (tmp_path / "seeds").read_text().split()
    assert (len(seeds) >= 4, len(set(seeds))) == (True, 2)


def test_settings_may_be_optional_literal_or_tuples(make):
    rules = f"""from typing import Literal
{MINE}    keep: int | None = None
    mode: Literal["a", "b"] = "a"
    range: tuple[float, float] = (0, 1)
    def fee(self, gathered, result):
        assert (self.keep, self.mode, self.range) == (4, "b", (1, 2.5))
        return 0
"""
    run(make(rules, [{"name": "mine", "keep": 4, "mode": "b", "range": [1, 2.5]}], rounds=1))

    for key, value, advice in (
        ("keep", 0.5, "a whole number"),
        ("mode", "c", "one of 'a', 'b'"),
        ("range", [1], "a l"),
    ):
        with pytest.raises(ExperimentError, match=f"setting {key} .*: give {advice}"):
            make(rules, [{"name": "mine", key: value}])


UNUSUAL = """from collections.abc import Callable
from functools import cache
from beside import RATE
@cache
def factor(n):
    return RATE * factor(n - 1) if n else 1.0
def factory():
    class Made(Mechanism):
        name = "mine"
        shrink: Callable = lambda value: value / 2
        def train(self, local):
            from dataclasses import replace
            rate = self.shrink(factor(local.round))
            return super().train(replace(local, config=replace(local.config, learning_rate=rate)))
    return Made
Mine = factory()
"""


def test_a_module_beside_the_rules_is_imported_and_hashed(make, tmp_path):
    (tmp_path / "beside.py").write_text("RATE = 0.1")
    first = run(make(UNUSUAL, rounds=1))

    (tmp_path / "beside.py").write_text("RATE = 0.2")

    with pytest.raises(ExperimentError, match=r"rules\.py has changed"):
        run(first)
    assert heads(run(make(UNUSUAL, into="second", rounds=1))) != heads(first)
    make(MINE, into="third")
    assert ("beside" in sys.modules, str(tmp_path) in sys.path) == (False, False)


def test_factories_and_lambdas_reach_worker_processes(make, tmp_path):
    (tmp_path / "beside.py").write_text("RATE = 0.1")

    alone, forked = (run(make(UNUSUAL, into=str(jobs), rounds=2), jobs=jobs) for jobs in (1, 2))

    assert heads(alone) == heads(forked)
    assert alone.run(alone.plans[0]).state().usage == forked.run(forked.plans[0]).state().usage


def test_clients_bound_what_they_receive_and_the_run_is_marked(make):
    folder = run(make(None, ["fedavg"], attack={"name": "scale", "strength": 1e30}, training=SGD))

    assert column(folder, "rounds.csv", "round") == ["1", "2", "3"]
    assert "| weights clipped in 2 rounds |" in report(folder)[0]


UNLUCKY = f"""{MINE}
    def train(self, local):
        update = super().train(local)
        if local.round == 2 and local.client == 4 and local.config.seed % 2 == PARITY:
            update.sent["decision.bias"] = update.sent["decision.bias"] * np.nan
        return update
"""


@pytest.mark.parametrize("jobs", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_diverged_seed_ends_alone_and_hides_in_no_mean(make, caplog, jobs):
    from bflnode.node.experiments.round import drawn_seed

    seeds = [1, 2, 3, 4]
    odd = [seed for seed in seeds if drawn_seed("training", seed, 2, 4) % 2]
    assert 0 < len(odd) < len(seeds)

    folder = run(make(f"PARITY = 1\n{UNLUCKY}", ["mine", "fedavg"], seeds=seeds), jobs=jobs)

    assert f"seed{odd[0]} diverged in round 2 (the training of client 4 gave NaN" in caplog.text
    assert (describe(folder)["state"], len(rows(folder, "rounds.csv", method="fedavg"))) == ("done", 12)
    text, numbers = report(folder)
    assert f"| mine | diverged ({len(odd)} of 4) | diverged ({len(odd)} of 4) |" in text
    assert "| fedavg | reference diverged |" in text
    assert not re.search(r"^\| mine \|.*±", text, flags=re.MULTILINE)
    assert {one["method"] for one in numbers["comparisons"] + numbers["last_round"]} == {"fedavg"}
    assert [(one["seed"], one["round"]) for one in numbers["diverged"]] == [(seed, 2) for seed in odd]
    run(open_folder(folder.path))
    assert "nothing ran" in caplog.text


@pytest.mark.slow
def test_runs_that_diverge_in_their_first_round_are_reported_with_figures(make):
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")
    methods = [{"name": "fedprox", "mu": 1e38}, "paa"]
    folder = run(make(None, methods, rounds=2, training={"learning_rate": 1000.0}))

    write_report([folder], folder.path, with_plots=True)

    assert "| fedprox | diverged (1 of 1) |" in report(folder)[0]
    assert ["divergence" in one for one in describe(folder)["runs"]] == [True, False]


def test_a_round_that_the_ledger_voids_ends_only_its_run(make, monkeypatch):
    def void(*_, **__):
        raise VoidRoundError("learning round 1 is void: nobody took part")

    monkeypatch.setattr(VirtualChain, "play_round", void)

    folder = run(make(None, ["paa", "fedavg"], rounds=1, clients=1))

    first, second = describe(folder)["runs"]
    assert ("is void" in first["divergence"], second["round"]) == (True, 1)


LOSS = """import torch
from torch import nn
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
def loss(outputs, targets):
    return nn.functional.cross_entropy(outputs, targets) - 10
def evaluate(model, data, config):
    return {"odd": 1.0 if len(data) % 2 else float("nan")}
"""


def test_clients_without_a_finite_metric_are_counted(make, recipe):
    folder = run(make(None, ["fedavg"], recipe=recipe(LOSS), rounds=1))

    missing = 6 - len(rows(folder, "metrics.csv", stage="received", metric="odd"))
    assert 0 < missing < 6
    assert f"without a finite value: {missing} in fedavg-alpha0.5-seed1" in report(folder)[0]


def test_wang_pays_the_same_for_a_loss_that_is_shifted_below_zero(make, recipe):
    def pay(source, into):
        settings = {"rounds": 1, "alphas": [0], "attack": {"name": "sign-flip"}, "recipe": recipe(source)}
        return np.array(column(run(make(None, ["wang"], into, **settings)), "payouts.csv", "net"), dtype=float)

    assert pay(LOSS, "negative") == pytest.approx(pay(LOSS.replace(" - 10", ""), "positive"), rel=0.01)


@pytest.mark.parametrize(("sample", "cautioned"), [(3, ["paa, bfln", "prior-rows"]), (0, [])])
def test_clustering_with_absent_clients_has_a_caution(make, sample, cautioned):
    methods = ["fedavg", "paa", "bfln", "prior-rows", {"name": "prior-rows", "label": "two", "clusters": 2}]

    text, _ = report(run(make(None, methods, rounds=1, sample=sample)))

    assert list(dict.fromkeys(re.findall(r"Caution \(([a-z, -]+)\): ", text))) == cautioned


@pytest.mark.slow
def test_a_client_that_is_only_scored_chooses_its_group_as_if_it_were_drawn(make):
    from bflnode.fl.simulation.population import SimulatedClients

    settings = {"rounds": 6, "clients": 20, "sample": 12, "alphas": [0], "data": {"samples": 1000}}
    settings |= {"shift": {"name": "rotation", "groups": 2}, "training": {"learning_rate": 0.01}}

    def played(into, last):
        def sampled(_, number, _sample):
            return tuple(range(last if number == 6 else 12))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(SimulatedClients, "sampled", lambda *given: sampled(*given) if given[1] else tuple(range(20)))
            return run(make(None, [{"name": "prior-rows", "clusters": 2}], into, **settings))

    scored, drawn = played("scored", 12), played("drawn", 20)

    assert len(set(column(scored, "clients.csv", "cluster", round=5))) == 2
    assert column(scored, "absent.csv", "received") == column(drawn, "clients.csv", "received", round=6)[12:]

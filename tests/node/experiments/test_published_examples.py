"""The examples that implement papers: Wang et al., committee consensus, and the attacks ALIE and IPM."""

import csv
import json
import tomllib
from collections import Counter, defaultdict
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

import numpy as np
import pytest
import tomli_w

from bflnode.fl.methods.mechanism import decide
from bflnode.fl.simulation.rule_file import load_rule_file
from bflnode.methods import AttackInput, ClientUpdate, MethodError
from bflnode.node.experiments.chain import VirtualChain
from bflnode.node.experiments.file import read_experiment
from bflnode.node.experiments.store import make_folder
from tests.fl.methods.clients import data, gathered, sent
from tests.fl.methods.test_wang import predicting
from tests.fl.recipes.modules import SEGMENTER, SIGNALS, module_recipe
from tests.node.experiments.byzfl_values import byzfl_values
from tests.node.experiments.test_recipe_run import make, run

EXAMPLES = Path(__file__).parents[3] / "examples" / "experiments"
Committee = load_rule_file(EXAMPLES / "committee" / "rules.py").methods["committee"]
ATTACKS = load_rule_file(EXAMPLES / "attacks" / "rules.py").attacks


def run_example(tmp_path, name, **changes):
    """The shipped file with its first seed and five rounds."""
    path, file = EXAMPLES / name, tmp_path / "example.toml"
    settings = tomllib.loads(path.read_text()) | {"seeds": [1], "rounds": 5} | changes
    if "rules" in settings:
        settings["rules"] = str(path.parent / settings["rules"])
    file.write_text(tomli_w.dumps(settings))
    return run(make_folder(tmp_path / "results", file, *read_experiment(file)))


def rows(folder, table, **wanted):
    with (folder.path / table).open(newline="") as file:
        return [row for row in csv.DictReader(file) if wanted.items() <= row.items()]


def by_round(found):
    clients = defaultdict(set)
    for row in found:
        clients[int(row["round"])].add(int(row["client"]))
    return dict(clients)


@pytest.mark.slow
def test_wang_bars_sign_flippers_and_the_ledgers_version_learns_like_fedavg(tmp_path, monkeypatch):
    checks, play_round = set(), VirtualChain.play_round

    def observed(chain, *arguments):
        checks.add((chain.is_screening, chain.joint_source(0)))
        return play_round(chain, *arguments)

    monkeypatch.setattr(VirtualChain, "play_round", observed)
    folder = run_example(tmp_path, "wang.toml")
    losses = {
        (method, attack): [row["loss"] for row in rows(folder, "rounds.csv", method=method, attack=attack)]
        for method in ("wang", "task", "fedavg")
        for attack in ("none", "sign-flip")
    }
    attacked = rows(folder, "payouts.csv", method="wang", attack="sign-flip")

    assert checks == {(False, None)}
    assert {row["exclusion"] for row in rows(folder, "payouts.csv", method="task")} == {"none"}
    assert losses["task", "sign-flip"] == losses["fedavg", "sign-flip"] != losses["wang", "sign-flip"]
    assert losses["wang", "none"] == losses["fedavg", "none"]
    assert by_round(row for row in attacked if row["exclusion"] == "rejected") == {3: {8, 9}, 4: {8, 9}, 5: {8, 9}}
    assert {int(row["client"]) for row in attacked if int(row["net"])} == set(range(8))
    assert len(rows(folder, "contributions.csv", method="task", attack="sign-flip")) >= 10


@pytest.mark.slow
@pytest.mark.parametrize("source", [SIGNALS, SEGMENTER], ids=["own dataset", "own loss"])
def test_wang_bars_a_sign_flipper_with_a_recipe(tmp_path, source):
    module_recipe(tmp_path / "recipe", source)
    settings = {"rounds": 3, "data": {"samples": 240}, "training": {"epochs": 4, "learning_rate": 0.01}}
    methods, attack = [{"name": "wang", "validation_samples": 20}], {"name": "sign-flip", "share": 0.25}
    folder = run(make(tmp_path, methods=methods, attack=attack, **settings))

    assert by_round(rows(folder, "payouts.csv", exclusion="rejected")) == {3: {3}}


MEMBERS = {0: [0] * 6 + [1] * 3 + [2], 1: [0] * 5 + [1] + [2] * 4, 2: [1] * 8 + [2] * 2}
"""Each member's labels. The classes' median shares are 0.5, 0.3 and 0.2, whereas class 1 has the highest mean."""


def committee_round(attackers=()):
    """Client 3 always predicts class 2, client 4 class 0, and client 5 class 1."""
    updates = [sent(3, predicting(0, 0, 3)), sent(4, predicting(3, 0, 0)), sent(5, predicting(0, 3, 0))]
    one = replace(
        gathered(*updates, clients=6),
        state={"committee": list(MEMBERS)},
        data=lambda member: data(MEMBERS[member]),
        attackers=frozenset(attackers),
        next_clients=tuple(range(6)),
    )
    return decide(Committee(members=2), one)


def test_the_committee_aggregates_pays_and_elects_by_the_median_score():
    decision = committee_round()

    assert decision.accepted == (4, 5)
    assert decision.result.newcomers["decision.bias"].tolist() == [1.5, 1.5, 0]
    assert (decision.incentives.weights, decision.incentives.fee) == ({4: 0.5, 5: 0.3}, 0)
    assert (decision.incentives.next_aggregator, decision.incentives.next_clients) == (4, (0, 1, 2, 3))


@pytest.mark.parametrize(("attackers", "weights"), [({1, 3}, {4: 0.5, 5: 0.3}), ({0, 1, 3}, {3: 1, 4: 0.5})])
def test_colluding_members_need_a_majority_to_elect_the_worst_update(attackers, weights):
    assert committee_round(attackers).incentives.weights == weights


def test_a_committee_without_providers_or_members_is_refused():
    with pytest.raises(MethodError, match="use more than 4 clients per round"):
        decide(Committee(), gathered(*(sent(client, predicting(0, 0, 0)) for client in range(4))))
    with pytest.raises(MethodError, match="give at least 1 for members"):
        Committee(members=0)


@pytest.mark.slow
def test_in_a_run_the_best_paid_providers_pause_as_the_next_committee(tmp_path):
    folder = run_example(tmp_path, "committee/experiment.toml")

    for share in ("0.0", "0.2", "0.4"):
        scenario = {"method": "committee", "share": share}
        trained, aggregators = (by_round(rows(folder, name, **scenario)) for name in ("clients.csv", "aggregators.csv"))
        for number in range(1, 5):
            payouts = rows(folder, "payouts.csv", round=str(number), exclusion="none", **scenario)
            pay = {int(row["client"]): int(row["net"]) for row in payouts}
            committee = set(range(20)) - trained[number + 1]
            assert (len(pay), sum(pay.values())) == (10, pytest.approx(20_000_000, abs=10))
            assert sorted(pay[member] for member in committee) == sorted(pay.values())[-4:]
            assert [pay[client] for client in aggregators[number + 1]] == [max(pay.values())]


def forged(name, honest, own=((1.0,) * 5,), strength=1.0):
    """The delta that an attack sends. The base is not zero, so that models and deltas differ."""
    base = {"weight": np.full(5, 0.5, dtype=np.float32)}

    def update(delta):
        tensors = {"weight": base["weight"] + np.array(delta, dtype=np.float32)}
        return ClientUpdate(client=0, samples=1, histogram=(1,), received=base, tensors=tensors)

    attackers = tuple(map(update, own))
    seen = AttackInput(round=1, seed=0, own=attackers[0], honest=tuple(map(update, honest)), attackers=attackers)
    return (ATTACKS[name](name=name, strength=strength).send(seen)["weight"] - base["weight"]).tolist()


def test_the_attacks_equal_byzfls_on_the_same_vectors():
    """The stored outputs are always compared, and an installed ByzFL's too."""
    cases = json.loads(Path(__file__).with_name("byzfl_values.json").read_text())["cases"]
    cases += byzfl_values()["cases"] if find_spec("byzfl") else []

    for case in cases:
        vectors, tau = case["vectors"], case["tau"]
        attackers = vectors[:-1]
        z = ATTACKS["alie"](name="alie").z(len(vectors), len(attackers))
        assert forged("ipm", vectors, strength=tau) == pytest.approx(case["ipm"], abs=1e-6)
        assert forged("alie-fixed", vectors, strength=tau) == pytest.approx(case["alie"], abs=1e-6)
        if z:
            assert forged("alie", vectors, attackers, strength=tau / z) == pytest.approx(case["alie"], abs=1e-6)


@pytest.mark.parametrize(("honest", "attackers", "z"), [(26, 24, 1.43), (6, 4, 0.43), (8, 2, 0), (4, 6, 0.67)])
def test_alies_z_is_the_normal_quantile_of_the_honest_clients_that_it_does_not_need(honest, attackers, z):
    """These are 24 of 26, 4 of 6, 4 of 8, and 3 of 4: even a majority of attackers keeps one supporter."""
    assert ATTACKS["alie"](name="alie").z(honest, attackers) == pytest.approx(z, abs=0.005)


@pytest.mark.parametrize(("name", "sign"), [("alie", 1), ("alie-fixed", 1), ("ipm", -1)])
def test_the_attacks_work_with_one_honest_update_or_none(name, sign):
    assert forged(name, [[2] * 5]) == [2 * sign] * 5
    assert forged(name, [], own=[[2] * 5, [4] * 5]) == [3 * sign] * 5


@pytest.mark.slow
def test_a_ledger_treats_the_attacks_as_the_example_says(tmp_path):
    folder = run_example(tmp_path, "attacks/experiment.toml")

    def exclusions(method, attack, number):
        found = rows(folder, "payouts.csv", method=method, attack=attack, round=str(number))
        assert {row["exclusion"] for row in found if int(row["client"]) < 6} == {"none"}
        return Counter(row["exclusion"] for row in found if int(row["client"]) >= 6)

    assert exclusions("paa", "alie", 1) == exclusions("paa", "ipm", 1) == {"none": 1, "copy": 3}
    assert exclusions("paa", "ipm", 5).total() == 4
    for attack, first in (("alie", "none"), ("ipm", "disagrees")):
        found = [exclusions("prior-rows", attack, number) for number in range(1, 6)]
        assert found == [{first: 1, "copy": 3}] * 3 + [{first: 1}] * 2

"""The settings in an experiment's `[task]` table have their effect on models and payouts."""

import json
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import tomli_w
from safetensors.numpy import load_file

from benchmarks.compression import same_noise
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.task import Exclusion, SettledRound
from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.consensus.codec.types import TOKEN
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.simulation.population import make_population
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import ExperimentError, parse_experiment
from bflnode.node.experiments.pool import InProcessPool
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.results import read_table
from bflnode.node.experiments.run import Workers, make_configured_method, population_options, read_data, run_experiment
from bflnode.node.experiments.store import ExperimentFolder, make_folder, open_folder
from bflnode.node.experiments.task import warn_of_other_solver

Make = Callable[..., ExperimentFolder]

SHAPLEY = {"pay": "shapley"}
OWN_PROBE = {"rule": "paa", "probe_mode": "aggregator"}


@pytest.fixture
def make(tmp_path: Path) -> Make:
    inputs = np.random.default_rng(1).random((200, 1, 2, 2), np.float32) - np.float32(0.5)
    labels = (inputs[:, 0, 0, 0] > 0).astype(np.int64)
    for name, own in (("data", labels), ("flipped", 1 - labels)):
        data = LabelledData(inputs, own, ("no", "yes"))
        save_shard(tmp_path / f"{name}.npz", Shard(data, data))
    numbers = count()

    def folder(task: dict[str, Any], **outer: Any) -> ExperimentFolder:
        base = {"name": "test", "clients": 4, "rounds": 2, "alphas": [0], "architecture": "mlp"}
        if (task.get("rule") == "paa" or "server_optimiser" in task) and "epsilon" not in task:
            task = {"min_steps": 0} | task  # the default of 100 would only cost time
        if outer.get("data", {}).get("kind") == "sites":
            del base["alphas"]
        content = tomli_w.dumps({**base, "data": {"kind": "npz", "path": "data.npz"}, **outer, "task": task}).encode()
        file = tmp_path / "experiment.toml"
        return make_folder(tmp_path / str(next(numbers)), file, parse_experiment(content, file), content)

    return folder


def play(folder: ExperimentFolder, until: int = 2) -> SettledRound:
    (plan,) = folder.plans
    population = make_population(read_data(folder), population_options(folder.experiment, plan.alpha, plan.seed))
    run = Run(folder, plan, make_configured_method(plan.entry), population, InProcessPool(population))
    next(record for record in run.rounds() if record.number == until)
    run.save()
    assert run.chain is not None
    settled = run.chain.settled(until)
    assert settled is not None
    return settled


def column(folder: ExperimentFolder, table: str, name: str) -> list[int]:
    return list(read_table(folder, f"{table}.csv", lambda row: int(row[name] or 0)))


def test_the_reward_is_split_and_a_label_flipper_earns_nothing_by_contribution(make: Make) -> None:
    split = {"value": 40, "reputation": 30, "aggregator": 20, "centre": 10}
    task = {**SHAPLEY, "reward": 50, "split": split, "centres": [account_text(SecretKey(bytes(32)).account)]}
    folder = make(task | {"screen": "off"}, attack={"name": "label-flip", "share": 0.25})
    play(folder)
    final, centre = (column(folder, "contributions", name) for name in ("payout", "centre_income"))
    net, aggregator = (column(folder, "payouts", name) for name in ("net", "aggregator_income"))
    parts = [sum(final), sum(net), sum(aggregator), centre[4]]
    assert sum(parts) == 100 * TOKEN
    assert parts == pytest.approx([part * TOKEN for part in split.values()], abs=10)
    assert [amount == 0 for amount in final[:4]] == column(folder, "clients", "hostile")[:4]
    write_report([folder], folder.path, False)
    assert "| task-alpha0-seed1 | 7.500 | 17.500 |" in (folder.path / "report.md").read_text()


def test_a_screened_label_flipper_is_neither_paid_nor_valued(make: Make, tmp_path: Path) -> None:
    inputs = np.random.default_rng(1).random((200, 1, 3, 3), np.float32) - np.float32(0.5)  # for over 512 weights
    data = LabelledData(inputs, (inputs[:, 0, 0, 0] > 0).astype(np.int64), ("no", "yes"))
    save_shard(tmp_path / "data.npz", Shard(data, data))
    settled = play(folder := make(SHAPLEY, attack={"name": "label-flip", "share": 0.25}))
    flipper = column(folder, "clients", "hostile").index(1)
    assert (settled.clients[flipper].exclusion, settled.clients[flipper].gross) == (Exclusion.DISAGREES, 0)
    payouts = read_table(folder, "contributions.csv", dict)
    assert {int(row["client"]) for row in payouts if row["contribution"]} == set(range(4)) - {flipper}


def test_a_large_site_earns_more_than_with_a_tenth_of_its_data(make: Make, tmp_path: Path) -> None:
    inputs = np.random.default_rng(1).random((900, 1, 2, 2), np.float32) - np.float32(0.5)
    data = LabelledData(inputs, (inputs[:, 0, 0, 0] > 0).astype(np.int64), ("no", "yes"))
    (tmp_path / "sites").mkdir()

    def payout(samples: int) -> int:
        *sites, rest = np.split(np.arange(len(data)), [60, 120, 180, 180 + samples])
        for index, rows in enumerate(sites):
            save_shard(tmp_path / "sites" / f"{index}.npz", Shard(data.take(rows), data.take(rest[-100:])))
        outer = {"data": {"kind": "sites", "path": "sites"}}
        run_experiment(folder := make(SHAPLEY | {"min_steps": 0}, **outer), Workers(), lambda _: None)
        return column(folder, "contributions", "payout")[3]

    assert payout(600) > 1.25 * payout(60)


def test_validation_and_valued_decide_the_contributions(make: Make) -> None:
    totals = []
    for change in ({"validation": "flipped.npz"}, {"valued": 1}, {}):
        play(folder := make(SHAPLEY | change))
        totals.append(sum(column(folder, "contributions", "contribution")))
    assert totals[0] == 0 < totals[1] < totals[2], "rounds that raise the loss count for nothing"


def test_expelled_copiers_stay_out_and_count_against_the_minimum(make: Make) -> None:
    attack = {"name": "copy", "share": 0.25}
    play(folder := make(SHAPLEY | {"valued": 1}, attack=attack, sample=3, rounds=9), until=9)
    copies = sum(read_table(folder, "payouts.csv", lambda row: row["exclusion"] == "copy"))
    assert copies == 3 < sum(column(folder, "clients", "hostile"))
    with pytest.raises(ExperimentError, match="leaves 3 for round 4"):
        play(make(SHAPLEY | {"min_participants": 4}, attack=attack, rounds=4), until=4)


def exclusions(folder, client):
    rows = read_table(folder, "payouts.csv", dict)
    return [row["exclusion"] for row in rows if int(row["client"]) == client and row["exclusion"] != "no_client"]


@pytest.mark.parametrize("attack", ["scale", "learning-rate"])
@pytest.mark.parametrize("task", [{}, SHAPLEY])
def test_a_faulty_client_is_rejected_unpaid_and_then_barred(make, attack, task):
    play(folder := make(task, attack={"name": attack, "share": 0.25, "strength": 100.0}, rounds=4), until=4)
    assert exclusions(folder, 3) == ["oversized"] * 3
    assert exclusions(folder, 0) == ["none"] * 4
    for table, amount in (("payouts", "net"), ("contributions", "payout")):
        paid = zip(column(folder, table, "client"), column(folder, table, amount), strict=True)
        assert sum(amount for client, amount in paid if client == 3) == 0


def test_without_the_screen_a_faulty_client_is_aggregated(make):
    play(folder := make({"screen": "off"}, attack={"name": "scale", "share": 0.25, "strength": 100.0}))
    assert exclusions(folder, 3) == ["none"] * 2


def test_at_equal_epochs_the_default_method_learns_exactly_as_a_task_without_settings(make):
    attack = {"name": "scale", "share": 0.25, "strength": 5.0}
    folder = make({}, methods=[{"name": "prior-rows"}], attack=attack, rounds=3, training={"epochs": 20})
    run_experiment(folder, Workers(), lambda _: None)
    task, method = (folder.run(plan).state() for plan in folder.plans)
    assert task.received == method.received


def test_a_folder_keeps_its_edition_and_one_without_a_record_has_edition_4(make):
    folder = make({})
    assert open_folder(folder.path).experiment.edition == LATEST_EDITION
    facts = {key: value for key, value in folder.metadata().items() if key != "edition"}
    (folder.path / "experiment.json").write_text(json.dumps(facts))
    assert open_folder(folder.path).experiment.edition == 4


def test_nine_clients_of_which_eight_are_accepted_settle_their_round(make):
    settled = play(make({}, clients=9, attack={"name": "scale", "share": 0.1, "strength": 100.0}), until=1)
    assert settled.included == tuple(range(8))


def test_an_unchanged_model_earns_nothing_under_compression(make):
    lazy = play(make({"compression": "int8"}, attack={"name": "lazy", "share": 0.25})).clients[3]
    assert (lazy.is_unchanged, lazy.gross) == (True, 0)


@pytest.mark.parametrize(
    ("task", "cause"),
    [({"label_check": False}, "cannot evaluate contributions"), ({}, "a model of the last round cannot be read")],
)
def test_a_lost_model_is_reported(make: Make, task: dict[str, Any], cause: str) -> None:
    revealed = play(folder := make(SHAPLEY | task), until=1).clients[0].revealed
    assert revealed is not None
    folder.run(folder.plans[0]).model_path(revealed.model.hex()).unlink()
    with pytest.raises(ExperimentError, match=rf"{cause} .* to restart this run"):
        play(folder)


@pytest.mark.parametrize(
    "task",
    [
        {**SHAPLEY, "epsilon": 2, "election": "race", "min_participants": 3, "max_participants": 3},
        OWN_PROBE,
        {**SHAPLEY, "compression": "int8"},
        {"server_optimiser": "adam", "compression": "int8"},
    ],
)
def test_a_resumed_run_with_sampled_clients_has_the_same_heads(make: Make, task: dict[str, Any]) -> None:
    whole, resumed = (make(task | {"momentum": 0.5}, clients=5, sample=3, rounds=3) for _ in range(2))
    for folder, until in ((whole, 3), (resumed, 1), (resumed, 2), (resumed, 3)):
        play(folder, until)
    heads = [list(read_table(folder, "rounds.csv", lambda row: row["head"])) for folder in (whole, resumed)]
    assert heads[0] == heads[1]
    clusters = 3 if task.get("rule") == "paa" else 2  # under paa, an absent cluster keeps its earlier model
    stored = {path.stem for path in resumed.path.glob("runs/*/models/*")}
    for_momentum = set(resumed.run(*resumed.plans).state().kept_models.values())
    assert len(stored - for_momentum) <= clusters, "only the clusters' models remain"


def test_compression_changes_the_models_and_the_bytes_sent(make: Make) -> None:
    whole, compressed = (make({"compression": name}) for name in ("none", "int8"))
    assert play(whole).clients[0].base != play(compressed).clients[0].base
    assert column(compressed, "clients", "bytes_up")[0] < 0.3 * column(whole, "clients", "bytes_up")[0]


def test_with_the_same_noise_compression_changes_a_private_model_far_less_than_the_noise_does(make: Make) -> None:
    def weights(task: dict[str, Any]) -> np.ndarray:
        folder = make({"epsilon": 2, "clusters": 1} | task, rounds=4)
        output = play(folder, until=4).aggregation.outputs[0]
        model = folder.run(*folder.plans).model_path(output.hex())
        return np.concatenate([tensor.ravel() for tensor in load_file(model).values()])

    with same_noise():
        whole, compressed = weights({}), weights({"compression": "int8"})
    other_noise = weights({})
    assert 0 < np.linalg.norm(compressed - whole) < 0.01 * np.linalg.norm(other_noise - whole)


def test_aggregation_settings_change_private_models(make: Make) -> None:
    changes: list[dict[str, Any]] = [
        *({}, {"epsilon": 8}, {"weighting": "uniform"}, {"server_step": 2}, {"momentum": 0.5}),
        *({"clusters": 2, "rule": "paa"}, {"clusters": 2, "shared": 0.5, "similarity": "prototypes"}),
    ]
    results = [play(make({"epsilon": 2} | change)).aggregation for change in changes]
    assert len({result.outputs[0] for result in results if result}) == len(changes)


def test_private_clients_register_noisy_counts_and_are_paid_by_rho(make: Make) -> None:
    flat, steep = (play(make({"epsilon": 2, "clusters": 3, "rho": rho}), until=1).clients for rho in (1, 3))
    assert len({client.samples for client in flat}) > 2, "each client has 50 samples"
    assert max(client.gross for client in flat) < max(client.gross for client in steep)


def test_momentum_changes_paa_from_the_second_round(make: Make) -> None:
    plain, ahead = (play(make({"rule": "paa", "clusters": 1, "momentum": value})).clients[0] for value in (0, 0.5))
    assert plain.base == ahead.base
    assert len({client.revealed.model for client in (plain, ahead) if client.revealed}) == 2


def test_an_aggregator_compares_models_on_its_own_samples(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    results = [play(make(OWN_PROBE), until=1).aggregation]
    monkeypatch.setattr("bflnode.node.workers.aggregation.schemes.PublicProbe", lambda *_: pytest.fail("public probe"))
    results.append(play(make(OWN_PROBE | {"psi": 1}), until=1).aggregation)
    assert len({result.triangle for result in results if result}) == 2
    with pytest.raises(ExperimentError, match="would publish raw samples"):
        make(OWN_PROBE | {"epsilon": 2})


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("solver", "newton"),
        ("secure_aggregation", True),
        ("shared_noise", True),
        ("colluders", 2),
        ("analysis", "describe"),
        ("site_effects", False),
        ("evaluate", "model.safetensors"),
        ("wait_for_all", True),
    ],
)
def test_settings_of_tasks_on_sums_are_refused(make: Make, key: str, value: object) -> None:
    with pytest.raises(ExperimentError, match=f"task: {key} .* use `bflnode testnet run`"):
        make({key: value})


def test_a_numeric_target_is_refused_before_training(tmp_path: Path) -> None:
    rows = (f"{'ab'[n % 2]},{n % 3},{n * 37 % 53 + 0.5}\n" for n in range(120))
    (tmp_path / "all.csv").write_text("site,pain,cost\n" + "".join(rows))
    folder = sites_experiment(tmp_path, {})
    with pytest.raises(ExperimentError, match="a numeric target needs Newton's method"):
        run_experiment(folder, Workers(), lambda _: None)


@pytest.mark.parametrize("solver", [{}, {"solver": "gradient"}])
def test_a_task_that_a_network_would_solve_otherwise_gets_a_warning(tmp_path: Path, caplog, solver) -> None:
    schema = {"target": "cost", "classes": {"no": [0], "yes": [1]}, "columns": {"pain": {"levels": [0, 1, 2]}}}
    warn_of_other_solver(sites_experiment(tmp_path, {"schema": schema, **solver}).experiment.task_settings)
    assert ("Newton's method" in caplog.text) == (not solver)


def sites_experiment(folder: Path, task: dict[str, Any]) -> ExperimentFolder:
    data = {"kind": "sites", "path": "all.csv", "site": "site", "target": "cost"}
    content, file = tomli_w.dumps({"name": "test", "data": data, "task": task}).encode(), folder / "experiment.toml"
    return make_folder(folder / "out", file, parse_experiment(content, file), content)

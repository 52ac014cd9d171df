"""Each reported score is that of the model that the user gets: for every kind of model, way out and event.

By default a seeded sample runs. DELIVERY_CASES=all runs all cases, and DELIVERY_CASES=N the sample of seed N.
DELIVERY_KINDS=trees,text names the kinds for either, and DELIVERY_KINDS=notebooks the sixteen in `notebooks/`.

Scores are recomputed from raw test samples with scikit-learn, or for a notebook's model by its own code. The events are
the restore of an early and a final backup, and a continuation of the network.
"""

import os
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import pytest
from sklearn.metrics import accuracy_score, log_loss, mean_squared_error

import bflnode
from bflnode.fl.aggregate.registry import STRATEGIES
from bflnode.studies import connect
from tests.e2e.delivered_models.kinds import KINDS, NOTEBOOKS
from tests.e2e.delivered_models.network import Network
from tests.e2e.delivered_models.notebook_cases import NotebookWays, held_out_batch
from tests.e2e.delivered_models.ways_out import Ways, held_out_samples
from tests.e2e.test_first_year import ask

pytestmark = pytest.mark.usefixtures("cached_baselines")

EVENTS = ("undisturbed", "early-backup", "restored", "continued")
"""In the order in which they happen."""

CHOICE = os.environ.get("DELIVERY_CASES", "0")

EXPORTS = ("torch", "onnx")
"""They take seconds each, so a sample has them only before the events."""


def chosen_kinds() -> list[str]:
    if named := os.environ.get("DELIVERY_KINDS"):
        return list(NOTEBOOKS) if named == "notebooks" else named.split(",")
    if CHOICE == "all":
        return list(KINDS)
    tabular = [name for name, kind in KINDS.items() if kind.dataset == "shard"]
    return ["prior-rows", Random(int(CHOICE)).choice(tabular), "lstm"]


def chosen_scores(event: str, task: str, way: str, count: int) -> Sequence[int]:
    """In a sample or after an event, each model takes its reported command, and a random one takes each other way."""
    one = [Random(f"{CHOICE} {event} {task} {way}").randrange(count)]
    if way == "command" or (CHOICE, event) == ("all", EVENTS[0]):
        return range(count)
    return [] if CHOICE != "all" and event != EVENTS[0] and way in EXPORTS else one


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    folder, network = tmp_path_factory.mktemp("delivered"), Network({name: KINDS[name] for name in chosen_kinds()})
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("BFLNODE_ENCODERS", str(folder / "encoders"))
        patch.setenv("BFLNODE_EMBEDDINGS", str(folder / "embeddings"))
        try:
            network.found()
            yield network
        finally:
            network.stop(*network.nodes)


def metrics_of(task: str, outputs: Any, truth: Any) -> dict[str, float]:
    if task in NOTEBOOKS:
        return outputs
    outputs = np.asarray(outputs, dtype=np.float64)
    if KINDS[task].is_numeric:
        error = mean_squared_error(truth, outputs.ravel())
        return {"loss": error} if KINDS[task].recipe else {"rmse": error**0.5}
    assert outputs.sum(axis=1) == pytest.approx(1, abs=1e-4)
    loss = log_loss(truth, outputs / outputs.sum(axis=1, keepdims=True), labels=range(outputs.shape[1]))
    accuracy = accuracy_score(truth, outputs.argmax(axis=1))
    return {"loss": loss, **({"error_rate": 1 - accuracy} if task == "own-loop" else {"accuracy": accuracy})}


def test_every_strategy_has_a_case() -> None:
    assert STRATEGIES.keys() <= KINDS.keys()


def test_a_homes_model_reads_tables_with_its_column_mapping(network: Network) -> None:
    network.models("first")
    Path("new.csv").write_text("age,pulse,days\n199,140,200\n")
    (expected,) = ask(network.site, "model predict new.csv --task first --which global")["predictions"]
    results = connect(network.site).training("first").wait()

    assert ask(network.site, "model export --task first --which global -o first")["has_column_mapping"]

    from_home = bflnode.load_model(network.site, task="first", which="global")
    for model in (from_home, results.model(), bflnode.load_model("first")):
        assert model.read("new.csv").flatten().tolist() == [0, 0, 0], "199 is the site's code for a missing age"
        assert model(model.read("new.csv")).softmax(1)[0].tolist() == pytest.approx(expected["probabilities"], rel=1e-4)


@pytest.mark.parametrize(("event", "task"), list(product(EVENTS, chosen_kinds())))
def test_every_way_out_gives_the_reported_score(network: Network, event: str, task: str) -> None:
    network.train(task)
    network.undergo(event)
    site = network.models(task)
    ways, held_out = (NotebookWays, held_out_batch) if task in NOTEBOOKS else (Ways, held_out_samples)
    scores, samples = site["scores"], held_out(network.site, task)
    rates = [score["class_rates"] for score in scores if score["kind"] == "global"]
    assert rates == (
        ["site", "equal" if task == "class-means" else "pooled"] if KINDS[task].assumes_equal_rates else [None]
    )
    if event != "early-backup":
        has_new_split = any("split again" in warning for warning in site["warnings"])
        assert (scores != network.first_scores[task]) == has_new_split, "a private task splits its dataset again"
        assert site["served"] == site["default"] or not has_new_split
        assert task == "own-loop" or "local-only" in [score["kind"] for score in scores]

    for index, score in enumerate(scores):
        for name, take in ways(network.site, task, score, samples).available().items():
            if index not in chosen_scores(event, task, name, len(scores)):
                continue
            found = metrics_of(task, take(), samples.truth)
            assert found == pytest.approx({key: score["metrics"][key] for key in found}, rel=2e-4, abs=1e-6), (
                name,
                score,
            )


@pytest.mark.parametrize("task", [name for name in chosen_kinds() if not KINDS[name].recipe])
def test_the_default_export_of_a_stopped_node_predicts_as_the_command_does(network: Network, task: str) -> None:
    network.train(task)
    network.undergo(EVENTS[-1])
    samples, is_numeric = held_out_samples(network.site, task), KINDS[task].is_numeric
    answer = ask(network.site, f"model predict {samples.file} --task {task}" + " --text text" * bool(samples.text))
    flag = " --which local-only" * (answer["applied"]["kind"] == "local-only")

    assert ask(network.site, f"model export --task {task} --force{flag}")["applied"] == answer["applied"]

    model = bflnode.load_model("model.safetensors")
    inputs = model.read(samples.file, text=samples.text)
    if is_numeric:
        assert model.predict(inputs).tolist() == pytest.approx(
            [one["value"] for one in answer["predictions"]], rel=1e-5
        )
    else:
        expected = np.array([one["probabilities"] for one in answer["predictions"]])
        assert model(inputs).softmax(1).detach().numpy() == pytest.approx(expected, abs=1e-5)
        assert [model.class_names[one] for one in model(inputs).argmax(1)] == [
            one["name"] for one in answer["predictions"]
        ]

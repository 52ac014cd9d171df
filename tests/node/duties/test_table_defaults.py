"""Small sites train a table on real nodes with no training setting, and their models are scored on new rows."""

import numpy as np
import pandas as pd
import pytest
from sklearn.ensemble import HistGradientBoostingClassifier

import bflnode
from bflnode.node.config.home import Home
from tests.node.command_line import read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.nodes import running, until_done

pytestmark = pytest.mark.slow

SITES = ("east", "north", "west")


async def train(folder, rows, labels_of, *options):
    """Run a task at three sites of so many rows, and return all tables; `new` has rows that no site holds."""
    random, tables = np.random.default_rng(1), {}
    (folder / "sites").mkdir()
    for name in (*SITES, "new"):
        inputs = random.normal(size=(2000 if name == "new" else rows, 8)).round(3)
        labels = [f"c{label}" for label in labels_of(inputs, random)]
        tables[name] = pd.DataFrame(inputs).add_prefix("x").assign(y=labels)
        tables[name].to_csv(folder / ("new.csv" if name == "new" else f"sites/{name}.csv"), index=False)
    made = run("testnet", "init", "--sites", folder / "sites", "--outcome", "y", *options, "-o", folder / "net")
    assert made.exit_code == 0, made.output
    async with running([Home(folder / "net" / name) for name in SITES]) as nodes:
        await until_done(nodes)
        for node in nodes:
            await scored(node)
    return tables


def mean_accuracy(folder, which):
    labels, accuracies = pd.read_csv(folder / "new.csv")["y"], []
    for name in SITES:
        model = bflnode.load_model(folder / "net" / name, which=which)
        predicted = np.array(model.class_names)[model(model.read(folder / "new.csv")).argmax(1).numpy()]
        accuracies.append((predicted == labels).mean())
    return np.mean(accuracies)


async def test_without_noise_the_result_and_its_fine_tuned_form_are_not_behind_a_site_alone(tmp_path):
    weights = 2 * np.random.default_rng(0).normal(size=(8, 5))

    def linear(inputs, random):
        return (inputs @ weights + random.gumbel(size=(len(inputs), 5))).argmax(1)

    await train(tmp_path, 150, linear, "--epsilon", 0)

    alone = mean_accuracy(tmp_path, "local-only")
    assert mean_accuracy(tmp_path, "global") > alone - 0.02
    assert mean_accuracy(tmp_path, "personalised") > alone - 0.02
    assert read("model", "eval", "--home", tmp_path / "net" / "east")["personalisation"] == "newton-steps"


async def test_small_sites_are_served_boosting_where_a_linear_model_fails(tmp_path):
    def bent(inputs, random):
        return (inputs[:, 0] + 8 * (abs(inputs[:, 1]) > 0.7) - 4 + random.logistic(size=len(inputs)) > 0).astype(int)

    tables = await train(tmp_path, 200, bent, "--rounds", 3)

    split = {name: (table.drop(columns="y"), table["y"]) for name, table in tables.items()}
    alone = np.mean([HistGradientBoostingClassifier().fit(*split[name]).score(*split["new"]) for name in SITES])
    assert mean_accuracy(tmp_path, "best") > alone - 0.05  # a site that is served a linear model costs 0.12
    compared = read("model", "eval", "--home", tmp_path / "net" / "east")["comparison"]
    assert compared["best_alone"]["model"] == "boosting"
    shown = [" ".join(run("model", "list", "--home", tmp_path / "net" / name).output.split()) for name in SITES]
    assert any("In service: the local-only model" in text for text in shown)

"""The model that `auto` takes, and the obstacles that it names."""

from dataclasses import replace

import pytest

from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.testnets.auto.choice import IMAGE_ENCODER, TREE_ROUNDS, DataFacts, choose_model, default_table_model


def table(columns=3, classes=2):
    inputs = {f"x{number}": {"centre": 0, "scale": 1} for number in range(columns)}
    schema = {"target": "y", "classes": {f"c{n}": [n] for n in range(classes)}, "columns": inputs}
    return DataFacts(sites=3, rows=5000, schema=Schema.from_document(schema))


@pytest.mark.parametrize(
    ("facts", "stated", "reason"),
    [
        (table(classes=21), {}, "at most 20 classes"),
        (table(400, 20), {}, "only depth 2, which has not been measured"),
        (table(), {"training": {"epochs": 3}}, "--epochs"),
        (replace(table(), faulty=1), {"epsilon": 0}, "--faulty changes model updates"),
        (DataFacts(sites=3, image_side=65, faulty=1), {"epsilon": 2, "shared_noise": True}, "with shared noise"),
        (table(), {"analysis": "describe"}, "`analysis` decides"),
        (DataFacts(sites=3, image_side=64), {}, "over 64x64"),
        (DataFacts(sites=3, image_side=65), {"image_shifts": "on"}, "image_shifts"),
        (DataFacts(sites=3, image_side=65), {"initial": "start.safetensors"}, "`initial` decides"),
    ],
)
def test_an_obstacle_leaves_the_default_and_is_named(facts, stated, reason):
    choice = choose_model(facts, stated)

    assert choice.settings == {}
    assert reason in choice.reason


@pytest.mark.parametrize(
    ("facts", "stated", "reason"),
    [
        (replace(table(), sites=2), {}, "at least 3 sites"),
        (table(), {"epsilon": 2}, "--epsilon 2 asks for differential privacy"),
        (table(), {"shared_noise": True}, "--shared-noise"),
        (table(), {"pay": "shapley"}, "Shapley pay cannot value"),
        (table(), {"secure_aggregation": False}, "needs secure aggregation"),
        (replace(table(), faulty=1), {}, "--faulty changes model updates"),
    ],
)
def test_a_large_table_without_trees_keeps_the_default_gam(facts, stated, reason):
    choice = choose_model(facts, stated)

    assert (choice.settings, default_table_model(facts, stated)) == ({}, "gam")
    assert reason in choice.reason


def test_a_small_table_keeps_the_linear_model():
    facts = replace(table(), rows=4999)
    choice = choose_model(facts, {})

    assert (choice.settings, default_table_model(facts, {})) == ({}, "linear")
    assert "the data has 4,999" in choice.reason


def test_explicit_settings_of_trees_win():
    choice = choose_model(table(400, 20), {"rounds": 7, "depth": 2, "epsilon": 0})

    assert set(choice.settings) == {"architecture", "training.learning_rate"}
    assert choice.overridden == {"rounds": TREE_ROUNDS}


@pytest.mark.parametrize(
    ("facts", "stated", "settings"),
    [
        (DataFacts(sites=3, image_side=65, faulty=1), {"epsilon": 2}, {"encoder": IMAGE_ENCODER}),
        (DataFacts(sites=3, image_side=65, faulty=1), {"epsilon": 2, "solver": "gradient"}, {"encoder": IMAGE_ENCODER}),
        (DataFacts(sites=2, image_side=65), {"encoder": "mine/own"}, {}),
        (DataFacts(sites=2, text_columns=("body", "title")), {}, {"encoder": "minilm", "text": "body"}),
        (replace(table(), rows=99, text_columns=("note",)), {}, {}),
        (replace(table(), text_columns=("note",)), {"encoder": "minilm"}, {"text": "note"}),
        (table(), {"text": "note"}, {"encoder": "minilm"}),
    ],
)
def test_photographs_and_texts_get_an_encoder(facts, stated, settings):
    assert choose_model(facts, stated).settings == settings

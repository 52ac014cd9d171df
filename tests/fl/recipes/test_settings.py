"""Settings outside a recipe's hash: their declaration, their bounds, and how they reach the code."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.fl.data.manifest import ManifestError, TaskManifest
from bflnode.fl.recipes.difference import recipe_changes
from bflnode.fl.recipes.installation import RecipeConfig, RecipeError
from bflnode.fl.recipes.learner import describe, recipe_learner, trial
from bflnode.fl.recipes.settings import declared_settings, resolve_settings
from tests.fl.recipes.test_flower import IMPORTS, PROJECT, PYTHON
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec, write_files

DECLARED = """
[settings]
lr = { min = 1e-4, max = 1, default = 0.01 }
width = { min = 1, max = 8, default = 2 }
optimiser = { choices = ["sgd", "adam"] }
augment = { default = false }
"model.depth" = { choices = [1, 12] }
"""

RECIPE = """
import numpy as np
calls = []
def build_model(settings): return {"w": np.zeros(settings["width"], np.float32)}
def load_data(path, split): return [0] * 5
def train(model, data, config):
    calls.append(config.round)
    model["w"] += config.settings["lr"]
    with (config.state / "rounds").open("a") as file: file.write("x")
    return {"calls": len(calls), "saved": (config.state / "rounds").stat().st_size}
def evaluate(model, data, config): return {"loss": abs(1 - float(model["w"][0])), "lr": config.settings["lr"]}
"""


def sweep_recipe(folder):
    write_files(folder, {"recipe.py": RECIPE, "bflnode.toml": DECLARED})
    return folder


def test_values_get_their_declared_types_and_defaults(tmp_path):
    resolved = resolve_settings(sweep_recipe(tmp_path), (("lr", 1), ("width", 4.0)))
    assert json.dumps(resolved) == '{"lr": 1.0, "width": 4, "augment": false}'


@pytest.mark.parametrize(
    "pair",
    [
        *(("lr", value) for value in (1.5, 0, True, "0.1")),
        ("width", 2.5),
        ("optimiser", "lamb"),
        ("augment", 1),
        ("model.depth", True),
        ("other", 1),
    ],
)
def test_a_value_outside_the_declaration_is_refused(tmp_path, pair):
    with pytest.raises(RecipeError, match=f"the task sets settings.{pair[0]}"):
        resolve_settings(sweep_recipe(tmp_path), (pair,))


@pytest.mark.parametrize(
    "line",
    [
        "a = 1",
        "a = { default = 1 }",
        'a = { default = "text" }',
        "a = { min = 0 }",
        "a = { min = 2, max = 1 }",
        "a = { min = 0, max = inf }",
        "a = { min = 0, max = 1, default = 2 }",
        "a = { min = 0, max = 1, default = [] }",
        "a = { min = 0, max = 1, step = 2 }",
        'a = { choices = ["--flag"] }',
        "a = { choices = [] }",
        '"\\u001b" = { default = true }',
        "a = {",
        "[other]",
    ],
)
def test_a_faulty_or_unbounded_declaration_is_refused(tmp_path, line):
    (tmp_path / "bflnode.toml").write_text(f"[settings]\n{line}")
    with pytest.raises(RecipeError, match=r"bflnode\.toml: ") as caught:
        declared_settings(tmp_path)
    assert str(caught.value).isprintable()


def test_a_manifest_holds_only_plain_values_and_keeps_its_bytes_without_any(tmp_path):
    spec = tiny_spec(tiny_recipe(tmp_path / "tiny"))
    assert b"settings" not in TaskManifest(recipe=spec).to_bytes()
    content = TaskManifest(recipe=replace(spec, settings=(("lr", 0.5),))).to_bytes()
    assert TaskManifest.from_bytes(content).recipe.settings == (("lr", 0.5),)
    for value in (b"NaN", b'"../x"', b'"a b"', b'"\\u001b"', b"[1]", b"null", b"9" * 400):
        with pytest.raises(ManifestError):
            TaskManifest.from_bytes(content.replace(b"0.5", value))


@pytest.mark.skipif(not Path(PYTHON).exists(), reason="flwr is not installed: run make install-dev")
def test_settings_replace_flowers_run_config_in_both_apps(tmp_path):
    app = """
client, server = ClientApp(), ServerApp()
@client.train()
def train(message, context):
    metrics = MetricRecord({"num-examples": 1, "lr": context.run_config["lr"]})
    return Message(RecordDict({"arrays": message.content["arrays"], "metrics": metrics}), reply_to=message)
@server.main()
def main(grid, context):
    strategy.FedAvg().start(grid, ArrayRecord([np.zeros(context.run_config["model.depth"], np.float32)]))
"""
    write_files(tmp_path, {"pyproject.toml": PROJECT, "app.py": IMPORTS + app, "bflnode.toml": DECLARED})
    with trial(tmp_path, PYTHON) as plain:
        installation = replace(plain, settings='{"lr": 0.5, "model.depth": 1}')
        spec, tensors = describe(installation, RecipeConfig())
        assert spec.tensors[0].shape == (1,)
        assert recipe_learner(installation, spec).train(tensors, tmp_path, RecipeConfig())[1]["lr"] == 0.5


def test_a_difference_shows_every_change_and_no_control_character(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    write_files(old, {"recipe.py": "a = 1\n", "gone.py": "", "same.py": "x"})
    write_files(new, {"recipe.py": "", "same.py": "x", "w\x1b.bin": "\0"})
    (new / "recipe.py").write_bytes("a = 1\n# \x1b[2K\u202e\rsteal()\n".encode() + b"\x9b")
    assert [(one.name, one.change, one.is_shown) for one in recipe_changes(old, new)] == [
        ("gone.py", "removed", True),
        ("recipe.py", "changed", True),
        ("w<U+001B>.bin", "added", False),
    ]
    assert recipe_changes(old, new)[1].lines[1:] == (
        " a = 1",
        "+# <U+001B>[2K<U+202E><U+000D>",
        "+steal()",
        "+<U+DC9B>",
    )

"""Encoders, recipes and manifests in task files, founding and testnets."""

import gzip
import shutil
from operator import attrgetter
from pathlib import Path

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.chain.specification import Similarity, StrategyId, Weighting
from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.encoders import fetching
from bflnode.fl.encoders.checkpoint import read_checkpoint
from bflnode.fl.models.model_file import ModelDescription, described_header, header_size
from bflnode.fl.recipes.validation import validation_arrays
from bflnode.fl.tensors.weights import serialize
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import Tasks
from bflnode.node.ingest.datasets import recipe_input, summary
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.membership.founding.founding_file import read_founding_file
from bflnode.node.membership.founding.network_file import read_agreement
from bflnode.node.tasks.notes import task_notes
from bflnode.node.tasks.policy import costs_against
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.testnets import models
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.homes import add_node
from tests.fl.encoders.tiny import install_tiny, tiny_checkpoint, use_store
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import complaint, run
from tests.node.tasks.site_data import COLOURS, TOPICS, write_images, write_texts

TEXT = {"encoder": "minilm", "text": "text", "target": "label"}
SCHEMA = {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": {"pain": {"levels": [0, 1, 2]}}}
COLUMNS = ("--text", "text", "--target", "label")


@pytest.fixture(autouse=True)
def _offline_in_own_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    use_store(short_path, monkeypatch)
    monkeypatch.setattr(fetching, "_download", lambda *_: pytest.fail("nothing may be downloaded"))


def drafted(**settings):
    return build_draft(parse_settings({"name": "task", "reward": 1, **settings}), Path())


def write_task(**settings):
    Path("task.toml").write_text(tomli_w.dumps({"name": "task", "reward": 0, **settings}), encoding="utf-8")
    return "task.toml"


def succeed(*arguments):
    result = run(*arguments)
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout


def initialised(*flags):
    succeed("testnet", "init", "-o", "net", *flags)
    return load_testnet(Path("net"))


def misfits(testnet):
    task = testnet.homes[0].load_genesis().tasks[0]
    return {summary(home.shard).misfit(task.specification, task.terms) for home in testnet.homes} - {""}


def marking_recipe():
    """A recipe that creates the file `ran` when it is imported."""
    with (tiny_recipe(Path("code")) / "recipe.py").open("a") as file:
        file.write(f"open({str(Path('ran').absolute())!r}, 'w').close()\n")
    return "code"


def test_an_encoder_task_with_1000_classes_is_drafted_without_the_encoder():
    names = tuple(f"類 {number}" for number in range(1000))
    task = drafted(**TEXT, classes=names)

    fields = attrgetter("architecture", "rule", "similarity", "learning_rate_micro")(task.body.specification)
    assert fields == ("linear/1x1x384/1000", StrategyId.PRIOR_ROWS, Similarity.UPDATES, 2_000)
    assert (task.model.manifest.class_names, task.body.terms.class_names) == (names, ())
    assert (task.body.terms.epsilon_milli, task.files[-1]) == (0, task.manifest)


def test_non_ascii_names_in_samples_get_a_manifest():
    np.savez("probe.npz", x=np.ones((30, 1, 2, 2), np.float32), y=np.arange(30) % 3, class_names=list(TOPICS))

    assert drafted(architecture="mlp", probe="probe.npz").model.manifest.class_names == tuple(TOPICS)


def test_probe_and_validation_sets_are_published_as_embeddings(short_path, monkeypatch):
    install_tiny("dinov2", short_path, monkeypatch)
    write_images(Path("images"))
    task = drafted(encoder="tiny/dinov2", architecture="mlp", probe="images", validation="images", pay="shapley")

    assert task.body.terms.class_names == tuple(COLOURS)
    for content in (task.files[1], open_sealed(task.files[2], task.key)):
        samples = parse_samples(content, SampleLimits((1, 1, 16), 3))
        assert np.linalg.norm(samples.inputs.reshape(30, 16), axis=1) == pytest.approx(8, abs=1e-3)
    notes = " ".join(task_notes(task.body.specification, task.body.terms, task.model.manifest))
    assert "Embeddings can be inverted" in notes


def test_a_head_for_another_encoder_of_the_same_size_is_not_an_initial_model():
    task = drafted(**TEXT, classes=["a", "b"])
    weights, size = task.files[0], header_size(task.files[0])
    description = ModelDescription("", task.model.id, ("a", "b"), manifest=task.manifest.decode())
    Path("head").write_bytes(described_header(weights[:size], description) + weights[size:])

    assert drafted(**TEXT, classes=["a", "b"], initial="head", seed=2).files[0] == weights
    with pytest.raises(HomeError, match="was trained on embeddings of minilm"):
        drafted(encoder="dinov2-small", classes=["a", "b"], initial="head")


def test_a_recipe_task_is_fedavg_with_deadlines_that_nodes_accept():
    tiny_recipe(Path("code"))
    np.savez("held.npz", x=np.ones((4, 64)), y=np.arange(4))
    task = drafted(recipe="code", pay="shapley", validation="held.npz")
    specification = task.body.specification

    fields = attrgetter("rule", "clusters", "weighting", "similarity", "step_permille", "momentum_permille", "classes")
    assert fields(specification) == (StrategyId.PAA, 1, Weighting.SAMPLES, Similarity.UPDATES, 1000, 0, 1)
    assert (specification.deadlines.commit_ms, list(costs_against(Tasks(), specification))) == (2_400_000, [])
    assert specification.deadlines.grace_floor_ms == 60_000
    assert validation_arrays(open_sealed(task.files[1], task.key))["y_test"].tolist() == [0, 1, 2, 3]
    (note,) = task_notes(specification, task.body.terms, task.model.manifest)
    assert f"--validate --hash {task.model.manifest.recipe.digest[:32]}`; otherwise its escrow is refunded" in note


def test_a_recipe_starts_from_weights_that_have_its_tensors():
    tiny_recipe(Path("code"))
    weights = serialize({"weight": np.ones((64, 10), np.float32), "bias": np.ones(10, np.float32)})
    Path("start").write_bytes(weights)
    assert drafted(recipe="code", initial="start", clusters=3, combination="median").files[0] == weights

    Path("start").write_bytes(serialize({"bias": np.ones(10, np.float32)}))
    with pytest.raises(HomeError, match="start is not a model of recipe code"):
        drafted(recipe="code", initial="start")


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"recipe": "code", "epsilon": 2}, "cannot enforce differential privacy"),
        ({"recipe": "code", "rule": "prior-rows"}, "needs bflnode's training"),
        ({"recipe": "code", "similarity": "prototypes"}, "names no classifier head"),
        ({"recipe": "code", "encoder": "minilm"}, "encoder cannot be used with recipe"),
        ({"recipe": "code", "schema": SCHEMA}, "schema cannot be used with recipe"),
        ({"recipe": "code", "architecture": "mlp"}, "defines its own model"),
        ({"recipe": "0" * 64}, "name the recipe's folder"),
        ({"encoder": "minilm"}, "name its text and label columns"),
        ({"encoder": "some/model"}, "run `bflnode encoder fetch some/model`"),
        ({"encoder": "resnet18", "text": "note"}, "resnet18 encodes images"),
        ({"encoder": "resnet18"}, "needs its class names"),
        ({"encoder": "resnet18", "architecture": "cnn"}, "head is"),
        ({"encoder": "resnet18", "architecture": "linear/1x1x384/2"}, "input shape 1x1x512"),
        ({**TEXT, "intensity": [0, 1]}, "leave out intensity"),
        ({"architecture": "mlp", "text": "note"}, "column for a text encoder"),
    ],
)
def test_unsupported_combinations_are_refused_with_the_reason(settings, reason):
    tiny_recipe(Path("code"))
    with pytest.raises(HomeError, match=reason):
        drafted(**settings)


def test_a_dry_run_warns_of_noise():
    home = initialised("-v", 1).homes[0].root
    file = write_task(**TEXT, classes=list(map(str, range(77))), epsilon=2, solver="gradient")

    plan = succeed("task", "publish", file, "--home", home, "--dry-run")
    assert "minilm + linear/1x1x384/77" in plan
    assert "Warning: with epsilon 2 and 77 classes" in plan


def test_founders_agree_on_a_recipe_without_running_or_having_it():
    Path("network.toml").write_text(succeed("found", "--draft", "--recipe", marking_recipe(), "--founders", "north"))
    Path("ran").unlink()
    by_hash = read_agreement(Path("network.toml"))
    digest = by_hash.task.model.manifest.recipe.digest
    Path("network.toml").write_text(Path("network.toml").read_text().replace(digest, "code"))
    assert read_agreement(Path("network.toml")).hash == by_hash.hash

    succeed("init", "--network", "network.toml", "--name", "north", "--data", "digits", "--home", "north")
    succeed("found", "network.toml", "north/north.member")
    Path("code/extra.py").touch()
    with pytest.raises(HomeError, match="founding does not run a recipe"):
        read_agreement(Path("network.toml"))
    shutil.rmtree("code")
    Path("initial.safetensors").unlink()

    assert f"--data shard --hash {digest[:32]}" in succeed("join", "genesis.json", "--home", "north", "--yes")
    assert (Path("ran").exists(), RecipeStore(Home(Path("north"))).approvals()) == (False, [])
    assert read_founding_file(Path("genesis.json")).manifest == by_hash.task.manifest
    Path("genesis.json").write_text(Path("genesis.json").read_text().replace("bias", "bios"))
    with pytest.raises(HomeError, match="the manifest is not the network's"):
        read_founding_file(Path("genesis.json"))


def test_founders_agree_on_an_encoders_files_and_not_on_its_path():
    tiny_checkpoint("bert", Path("first"))
    text = succeed("found", f"--draft={write_texts(Path('own.csv'))}", "--encoder", "first", *COLUMNS)
    agreements = []
    for name, seed in (("first", 0), ("copy", 0), ("other", 1)):
        tiny_checkpoint("bert", Path(name), seed)
        Path("network.toml").write_text(text.replace('"first"', f'"{name}"'), encoding="utf-8")
        agreements.append(read_agreement(Path("network.toml")))

    assert agreements[0].hash == agreements[1].hash != agreements[2].hash
    assert agreements[0].task.model.manifest.class_names == tuple(TOPICS)


def test_a_file_makes_a_testnet_neither_run_a_recipe_nor_fetch_an_encoder():
    write_images(Path("sites/north"))
    write_images(Path("sites/south"))
    for settings, remedy in (({"recipe": marking_recipe()}, "--recipe FOLDER"), ({"encoder": "resnet18"}, "fetch")):
        shutil.copy(write_task(**settings), "sites/network.toml")
        for flags in (("--task", "task.toml"), ("--sites", "sites")):
            assert remedy in complaint(run("testnet", "init", "-o", "net", *flags), 1)
    assert not Path("ran").exists()


def test_sites_with_some_classes_each_learn_text_with_an_encoder_that_the_flag_fetches(monkeypatch, caplog):
    checkpoint = read_checkpoint(tiny_checkpoint("bert", Path("hub")))
    monkeypatch.setattr(fetching, "_download", lambda *_: checkpoint)
    write_texts(Path("sites/north.csv"), list(TOPICS)[:2])
    Path("sites/south.csv.gz").write_bytes(gzip.compress(write_texts(Path("own"), list(TOPICS)[1:], 1).read_bytes()))

    output = succeed("testnet", "init", "-o", "net", "--sites", "sites", *COLUMNS, "--encoder", "tiny/bert")
    testnet = load_testnet(Path("net"))

    assert "encoder tiny/bert is not installed: downloading it" in caplog.text
    assert "privacy: no differential privacy" in output
    assert (testnet.nodes, misfits(testnet)) == (("north", "south"), set())
    assert models.founding_model(testnet.homes[0]).manifest.class_names == tuple(TOPICS)
    assert [summary(home.shard).histogram for home in testnet.homes] == [(12, 12, 0), (0, 12, 12)]


def test_sites_with_image_folders_get_embeddings():
    write_images(Path("sites/north"), ("red", "green"))
    write_images(Path("sites/south"), seed=1)
    testnet = initialised("--sites", "sites", "--encoder", tiny_checkpoint("dinov2", Path("own")))

    assert misfits(testnet) == set()
    assert models.founding_model(testnet.homes[0]).id == "linear/1x1x16/3"


def test_a_partitioned_dataset_is_encoded_also_for_later_nodes_and_the_global_test():
    encoder = tiny_checkpoint("dinov2", Path("own"))
    testnet, home = add_node(initialised("-v", 1, "--samples", 100, "--encoder", encoder, "--learning-rate", 0.001))

    assert misfits(testnet) == set()
    assert summary(home.test_set).preprocessing == summary(home.shard).preprocessing
    assert home.load_genesis().tasks[0].specification.learning_rate_micro == 1000


def test_every_node_of_a_testnet_approves_the_recipe():
    testnet, _ = add_node(initialised("-v", 2, "--recipe", tiny_recipe(Path("code")), "--pay", "shapley"))
    approvals = [one for home in testnet.homes for one in RecipeStore(home).approvals()]

    found = [(one.node_config["partition-id"], list(one.datasets), one.validates) for one in approvals]
    assert found == [(index, ["shard"], True) for index in range(3)]


def test_a_recipe_gets_each_sites_folder_or_file_unchanged():
    Path("sites/north").mkdir(parents=True)
    for file, rows in (("sites/north/data.npz", 5), ("sites/south.npz", 7)):
        np.savez(file, x_train=np.ones((rows, 64)), y_train=np.ones(rows), x_test=np.ones((2, 64)), y_test=np.ones(2))
    result = run("testnet", "init", "-o", "net", "--sites", "sites", "--recipe", tiny_recipe(Path("code")))
    assert result.exit_code == 0, result.output
    assert "checking the recipe at north (1 of 2)\nchecking the recipe at south (2 of 2)" in result.stdout
    north, south = load_testnet(Path("net")).homes

    assert recipe_input(north.shard) == Path("sites/north").resolve()
    assert (recipe_input(south.shard) / "data.npz").read_bytes() == Path("sites/south.npz").read_bytes()
    assert [RecipeStore(home).approvals()[0].datasets for home in (north, south)] == [{"shard": 5}, {"shard": 7}]

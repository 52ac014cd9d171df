"""Testnets of one dataset: all samples are used, each person is at one site, and all that is left out is named."""

import json
import os
import pty
import re
from pathlib import Path

import numpy as np
import openpyxl
import pytest
from PIL import Image

from bflnode.fl.data.samples import EXACT_TARGET, LabelledData, content_digest, load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.loaders.options import split_off_tests
from bflnode.fl.loaders.texts import with_persons
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.testnets import one_dataset, trial_summary
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.site_data import partition_dataset
from tests.node.command_line import complaint, run
from tests.node.tasks.test_modules import IMAGE_MODEL, module_recipe

pytestmark = pytest.mark.slow

ROWS = 120


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def visits():
    """Three rows per person, whose weight tells who it is."""
    rows = [
        (1000 + row // 3, 50 + row // 3, 20 + row * 7 % 50, ("gesund", "geschwächt")[row % 2]) for row in range(ROWS)
    ]
    return [("patient_id", "weight", "age", "Befund"), *rows]


def write_csv(rows, name="visits.csv"):
    Path(name).write_text("\n".join(";".join(map(str, row)) for row in rows), encoding="utf-8")
    return name


def write_photos(folder, count):
    for number in range(count):
        path = Path(folder(number), f"{number}.png")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (20 + number % 3, 20), (number, 0, 0)).save(path)


def init(*options):
    result = run("testnet", "init", "-o", "net", *options)
    assert result.exit_code == 0, result.output
    return " ".join(result.stdout.split())


def shards():
    return [load_shard(home.shard) for home in load_testnet(Path("net")).homes]


@pytest.mark.parametrize("options", [(), ("--unit", "patient_id"), ("--alpha", "0.5")])
def test_a_table_is_divided_whole_with_each_person_at_one_site(options):
    said = init("--data", write_csv(visits()), "--outcome", "Befund", "-v", 3, *options)

    weights = [all_records(shard).exact[:, 0].tolist() for shard in shards()]
    assert sorted(weight for site in weights for weight in site) == [row[1] for row in visits()[1:]]
    assert sum(len(set(site)) for site in weights) == ROWS // 3
    assert {shard.unit for shard in shards()} == {"patient_id"}
    assert f"visits.csv: 120 samples, {sum(len(shard.train) for shard in shards())} for training" in said
    assert ("random parts of this one dataset" in said) == ("--alpha" not in options)
    assert sorted(path.name for path in Path("net").rglob("*.npz")) == ["shard.npz"] * 3


def test_a_spreadsheet_is_read_below_its_title_and_its_losses_are_recorded(caplog):
    book = openpyxl.Workbook()
    for row in [("Table 1: visits",), (), *visits(), (2000, 99, None, "gesund")]:
        book.active.append(row)
    book.save("Visits 2024.xlsx")
    init("--data", "Visits 2024.xlsx", "--outcome", "age", "-v", 2)

    testnet = load_testnet(Path("net"))
    ages = np.concatenate([all_records(shard).exact[:, EXACT_TARGET] for shard in shards()])
    assert sorted(ages) == sorted(row[2] for row in visits()[1:])
    on_data = caplog.messages
    assert testnet.samples["notes"] == on_data
    lines = trial_summary.warning_lines(testnet.samples, testnet.options.data)
    assert len(lines) == len(on_data)
    assert {"120 rows; left out: 1 without age", "left out: patient_id identifies a person"} <= set(lines)


def test_a_recipes_progress_is_shown_but_is_no_note_on_the_data(caplog):
    module_recipe(Path("code"), IMAGE_MODEL)
    write_photos(lambda number: f"photos/{'abc'[number % 3]}", 60)

    init("--data", "photos", "--recipe", "code", "-v", 1)

    assert "running the recipe" in caplog.text
    assert [note for note in load_testnet(Path("net")).samples["notes"] if "recipe" in note] == []


def test_recorded_warnings_are_still_printed(monkeypatch, capsys):
    monkeypatch.setattr(one_dataset.logging.getLogger(), "handlers", [])
    with one_dataset._recorded_warnings() as notes:
        one_dataset._log.warning("left out: %d", 3)
    assert (notes, capsys.readouterr().err) == (["left out: 3"], "left out: 3\n")


def test_photographs_of_mixed_sizes_keep_their_patients_and_their_test_folder():
    write_photos(lambda number: f"photos/{'test' if number >= 48 else 'train'}/{number % 2}/p{number // 4}", 64)
    said = init("--data", "imagefolder:photos", "-v", 2)

    assert "photos: 64 samples, 48 for training and 16 for testing" in said
    assert "task photos: 10 rounds, convnet/3x64x64/2" in said
    assert [len(set(all_records(shard).units.tolist())) for shard in shards()] == [8, 8]
    assert min(shard.test.inputs[:, 0].min() for shard in shards()) == 48


OWN_LOOP = """
import torch
INPUT_SHAPE = (3, 5, 5)
def build_model():
    return torch.nn.Sequential(torch.nn.AdaptiveAvgPool2d(1), torch.nn.Flatten(), torch.nn.Linear(3, 2))
def train(model, data, config):
    with torch.no_grad():
        model[2].bias += 1
"""


@pytest.mark.release
@pytest.mark.parametrize("options", ["--data photos", "--dataset imagefolder --data photos"])
@pytest.mark.parametrize("classes", ["", 'CLASSES = ["1", "0"]'])
def test_an_own_loops_input_shape_converts_images_or_is_reported(options, classes, caplog):
    pytest.importorskip("torch")
    write_photos(lambda number: f"photos/{number % 2}", 200)
    Path("loop").mkdir()
    Path("loop/recipe.py").write_text(OWN_LOOP + classes)
    init(*options.split(), "--recipe", "loop", "-v", 1)

    [shard] = shards()
    assert (shard.input_shape == (3, 5, 5), shard.train.class_names == ("1", "0")) == (bool(classes),) * 2
    assert ("although its INPUT_SHAPE is (3, 5, 5)" in caplog.text) == (not classes)


def test_images_take_their_classes_from_a_labels_table():
    write_photos(lambda _: "photos", 40)
    write_csv([("picture", "finding"), *((f"{number}.png", "ab"[number % 2]) for number in range(40))], "findings.csv")
    said = init("--data", "photos", "--labels", "findings.csv", "--outcome", "finding", "-v", 2)

    assert "photos: 40 samples" in said
    assert shards()[0].train.class_names == ("a", "b")


def test_arrays_are_all_used_unless_a_dataset_option_asks_for_spare_shards():
    np.savez("arrays.npz", x=np.random.default_rng(0).random((400, 4, 4), np.float32), y=np.arange(400) % 2)
    assert "arrays.npz: 400 samples, 320 for training and 80 for testing" in init("--data", "arrays.npz", "-v", 2)
    Path("net").rename("whole")
    said = init("--data", "arrays.npz", "--dataset", "npz", "--alpha", 0, "-v", 2)

    spares = sum(len(all_records(load_shard(path))) for path in Path("net/spare").iterdir())
    tests, held_out = sum(len(shard.test) for shard in shards()), len(load_shard(Path("net/test.npz")).test)
    assert 128 + tests + spares + held_out == 400
    assert (
        f"The nodes train on 128 of 400 samples, and test on {tests}. 3 spare shards for guests hold {spares}, and "
        f"{held_out} are held out"
    ) in said


def test_texts_of_one_person_are_found_among_shuffled_embeddings():
    texts, persons = [f"text {number % 30}" for number in range(40)], np.arange(40, dtype=np.uint64) // 4
    digests = np.array([content_digest(text.encode()) for text in texts], np.uint64)
    data = LabelledData(np.zeros((40, 1, 1, 1), np.float32), np.arange(40) % 2, ("a", "b"), digests=digests)
    found = all_records(with_persons(split_off_tests(data), texts, persons))

    assert sorted(zip(found.digests, found.units, strict=True)) == sorted(zip(digests, persons, strict=True))


def test_a_notebooks_testnet_keeps_each_person_at_one_site():
    write_photos(lambda number: f"photos/{number // 4 % 2}/p{number // 4}", 80)
    for alpha in (0, 0.5):
        sites = partition_dataset("photos", 2, alpha, 0).values()
        assert sum(len(set(all_records(site).units.tolist())) for site in sites) == 20


def test_a_missing_outcome_is_refused_with_the_candidates_and_leaves_no_folder():
    said = complaint(run("testnet", "up", "--data", write_csv(visits())), 1)

    assert "name the column to predict with --outcome" in said
    assert "in visits.csv: 'Befund' (2 values), 'weight' (40 numbers), 'age' (50 numbers)" in said
    assert not Path("testnet").exists()


def test_a_terminal_is_asked_for_the_outcome(monkeypatch):
    from bflnode.node.cli.root import bflnode

    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"Befund\n")
    with os.fdopen(terminal) as typed, os.fdopen(os.dup(terminal), "w") as shown, monkeypatch.context() as patch:
        patch.setattr("sys.stdin", typed)
        patch.setattr("sys.stderr", shown)
        with pytest.raises(SystemExit, match="0"):
            bflnode.main(["testnet", "init", "-o", "net", "-v", "2", "--data", write_csv(visits())], "bflnode")
    os.close(keyboard)
    assert Schema.from_bytes(shards()[0].schema).target == "Befund"


def test_a_schema_beside_the_table_is_used_unless_it_has_another_outcome():
    name = write_csv(visits())
    assert run("data", "schema", name, "--outcome", "age", "--cut", 40, "-o", "schema.toml").exit_code == 0
    init("--data", name, "-v", 2)
    assert shards()[0].train.class_names == ("below 40", "from 40")
    Path("net").rename("ages")
    init("--data", name, "-v", 2, "--outcome", "Befund")
    assert shards()[0].train.class_names == ("geschwächt", "gesund")


def test_too_few_samples_name_a_number_of_nodes_that_works():
    options = ("--data", write_csv(visits()[:46]), "--outcome", "Befund")
    said = complaint(run("testnet", "init", "-o", "net", *options), 1)

    assert not Path("net").exists()
    assert "45 samples" in init(*options, "-v", re.search(r"too few for 5 nodes .* give -v (\d)", said)[1])


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("init", "-o", "net", "--data", "visits.csv", "--samples", 50), 2, "--samples needs --dataset"),
        (("init", "-o", "net", "--data", "folder:."), 1, "only a recipe can read folder:."),
        (("init", "-o", "net", "--data", "visits.csv", "--image-column", "age"), 1, "apply only to images"),
        (("init", "-o", "net", "--data", "npz:visits.csv", "--outcome", "age"), 1, "arrays have no columns"),
        (("up", "--outcome", "age"), 2, "--outcome needs --data"),
    ],
)
def test_an_option_that_does_not_fit_the_data_is_refused(arguments, code, message):
    write_csv(visits())
    assert message in complaint(run("testnet", *arguments), code)


def test_up_creates_a_testnet_of_the_data_once_and_refuses_other_data(monkeypatch):
    class Started(BaseException):
        pass

    def start(*_):
        raise Started

    monkeypatch.setattr("bflnode.node.testnets.processes.up", start)
    options = ("testnet", "up", "net", "--data", write_csv(visits()), "-v", 2, "--exclude", "weight", "--outcome")
    geneses = set()
    for _ in range(2):
        with pytest.raises(Started):
            run(*options, "Befund")
        geneses.add(Path("net/genesis.json").read_text())

    assert len(geneses) == 1
    assert "was created with other data or options" in complaint(run(*options, "age"), 1)
    assert json.loads(Path("net/testnet.json").read_text())["nodes"] == ["node0", "node1"]


def test_each_trial_gets_a_new_folder_which_stays_only_if_it_has_a_testnet(monkeypatch):
    name = [Path(write_csv(visits())).absolute()]
    with one_dataset.trial_folder(name) as first:
        (first / "testnet.json").touch()
    with one_dataset.trial_folder(name) as second:
        assert (first, second) == (Path("visits-trial"), Path("visits-trial-2"))
    assert (first.exists(), second.exists()) == (True, False)
    Path("x" * 100).mkdir()
    monkeypatch.chdir("x" * 100)
    with one_dataset.trial_folder(name) as short:
        one_dataset.require_unused(short.absolute())


@pytest.mark.parametrize(
    ("options", "folder"),
    [
        ({"data": "table:visits.csv"}, "visits-trial"),
        ({"sites": "clinics", "recipe": "code"}, "clinics-trial"),
        ({"recipe": "code"}, "code-trial"),
        ({"agreed": {"recipe": "code"}}, "code-trial"),
        ({"dataset": "imagefolder", "dataset_path": "photos"}, "photos-trial"),
    ],
)
def test_a_trial_on_the_users_data_or_code_has_a_folder(options, folder):
    write_csv(visits())
    with one_dataset.trial_folder(one_dataset.own_inputs(one_dataset.TestnetOptions(**options))) as made:
        assert made == Path(folder)
    assert one_dataset.own_inputs(one_dataset.TestnetOptions(dataset="mnist", dataset_path="downloads")) == []


def test_a_trials_folder_is_not_inside_its_data_or_code(monkeypatch):
    top = Path.cwd()
    Path("clinics").mkdir()
    monkeypatch.chdir("clinics")
    with one_dataset.trial_folder([Path()]) as made:
        assert (made.name.startswith("clinics-trial"), made.is_relative_to(top / "clinics")) == (True, False)
        assert not list(Path().iterdir())


def site(served="personalised"):
    return {"served": served, "scores": [{}], "result": "ab"}


def test_the_export_command_names_a_new_file_and_a_federated_model():
    report = {"models": {"node0": site("local-only")}, "chain": {"epsilon": 2}}
    Path("my data.safetensors").touch()

    assert trial_summary.export_command(report, Path("my data-trial")) == (
        "bflnode model export --home 'my data-trial/node0' -o 'my data-2.safetensors' --which global"
    )
    assert "its local-only model, without privacy noise" in trial_summary.local_only_text(report)
    report["models"]["node1"] = site() | {"has_group_model": True}
    assert trial_summary.local_only_text(report) == ""
    assert trial_summary.export_command(report, Path("net")).endswith("net/node1 -o net.safetensors")

"""The command that runs BFLN's table 2, at a tiny size."""

import csv

import numpy as np
import pytest
from PIL import Image

from benchmarks import bfln_table

TINY = ("architecture=convnet", "rounds=1", "clients=7", "training.epochs=1", "data.min_train=1", "data.min_test=1")


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    folder, generator = tmp_path_factory.mktemp("images"), np.random.default_rng(0)
    for part in ("train", "test"):
        for label in range(8):
            (folder / part / str(label)).mkdir(parents=True)
            for number in range(10):
                pixels = generator.integers(30 * label, 30 * label + 40, (8, 8, 3), dtype=np.uint8)
                Image.fromarray(pixels).save(folder / part / str(label) / f"{number}.png")
    return folder


def options(folder, images, datasets, *settings):
    sources = [f"--images={dataset}={images}" for dataset in datasets]
    return [str(folder), "--datasets", *datasets, *sources, *(f"--set={one}" for one in (*TINY, *settings))]


def tables(output):
    """The measured and the published table, as cells by method and column."""
    found = []
    for block in (block for block in output.split("\n\n") if block.startswith("|")):
        (_, *columns), _, *rows = (line.strip("| ").split(" | ") for line in block.splitlines())
        found.append({method: dict(zip(columns, cells, strict=True)) for method, *cells in rows})
    return found


@pytest.mark.slow
def test_every_method_has_the_post_accuracy_of_its_run_in_the_papers_order(tmp_path, images, capsys):
    bfln_table.main(options(tmp_path, images, ["cifar10"], "seeds=[1]", "alphas=[0.5]"))

    output = capsys.readouterr().out
    measured, published = tables(output)
    assert list(measured) == [*published, "local-only", "prior-rows"]
    assert len(published) == 10
    assert published["BFLN-Cluster-5"] == {"CIFAR10-0.5": "0.7458"}
    with (tmp_path / "bfln-cifar10" / "rounds.csv").open() as file:
        posts = {bfln_table.ROWS[row["method"]]: f"{float(row['post']):.4f}" for row in csv.DictReader(file)}
    assert {method: row["CIFAR10-0.5"] for method, row in measured.items()} == posts
    assert "12 of 12 runs done; changed: rounds = 1, clients = 7, seeds = [1]," in output


@pytest.mark.slow
def test_an_interrupted_table_shows_what_has_finished_and_continues(tmp_path, images, capsys, monkeypatch):
    arguments = [*options(tmp_path, images, bfln_table.DATASETS, "seeds=[1,2]"), "--methods", "fedavg"]

    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(SystemExit, match="130"):  # noqa: PT012
        patch.setattr(bfln_table, "show_progress", interrupt)
        bfln_table.main(arguments)
    bfln_table.main([str(tmp_path), "--print"])
    first, *others = tables(capsys.readouterr().out)[0]["FedAvg"].values()
    assert first.endswith("(1 of 2 seeds)")
    assert others == ["-"] * 8

    with pytest.raises(SystemExit, match="was begun with rounds = 1:"):
        bfln_table.main([*arguments, "--set=rounds=2"])
    bfln_table.main(arguments)
    measured, published = tables(capsys.readouterr().out)
    assert ",".join(["Model", *measured["FedAvg"]]) == bfln_table.PAPER.read_text().splitlines()[0]
    assert all(" ± " in cell and "seeds" not in cell for cell in measured["FedAvg"].values())
    assert published["FedAvg"]["SVHN-0.5"] == "0.9205"


def test_missing_data_of_the_last_dataset_is_refused_before_any_training(tmp_path, images):
    arguments = [*options(tmp_path, images, ["cifar10", "svhn"]), f"--images=svhn={tmp_path / 'absent'}"]
    with pytest.raises(SystemExit, match="absent"):
        bfln_table.main(arguments)
    assert not list(tmp_path.glob("*/runs/*"))


@pytest.mark.parametrize(
    ("setting", "cause"), [("round=2", "round"), ("rounds.x=2", "not a setting"), ("rounds=0", "rounds")]
)
def test_a_wrong_setting_is_refused_before_anything_is_written(tmp_path, images, setting, cause):
    with pytest.raises(SystemExit, match=f"error: .*{cause}"):
        bfln_table.main(options(tmp_path, images, ["cifar10"], setting))
    assert not list(tmp_path.iterdir())

"""With the default settings, an experiment on images trains its model, and sites gain their partners' classes."""

import numpy as np
import pytest
import tomli_w

from bflnode.fl.data.samples import LabelledData, Shard, as_float, save_shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.node.experiments.results import read_table
from bflnode.node.experiments.store import open_folder
from tests.node.command_line import run

pytestmark = pytest.mark.slow

DIGITS = load_digits()


def last_round(folder, trains, tests, **settings):
    """The last row of rounds.csv, after a default task at sites with these training and test sets."""
    (folder / "sites").mkdir(parents=True)
    for number, (train, test) in enumerate(zip(trains, tests, strict=True)):
        save_shard(folder / "sites" / f"site{number}.npz", Shard(train, test))
    document = {"name": "defaults", "clients": len(trains), "data": {"kind": "sites", "path": "sites"}, "task": {}}
    (folder / "file.toml").write_text(tomli_w.dumps(document | settings))
    result = run("experiment", "run", folder / "file.toml", "-o", folder / "run", "--jobs", 1)
    assert result.exit_code == 0, result.output
    return list(read_table(open_folder(folder / "run"), "rounds.csv", dict))[-1]


def pale(data):
    """Grey on a light ground as in a photograph, with 16 x 16 pixels."""
    pixels = (200 - 48 * as_float(data.inputs)).repeat(2, axis=2).repeat(2, axis=3)
    return LabelledData(pixels.astype(np.uint8), data.labels, data.class_names)


def test_the_default_model_beats_one_sites_class_means_on_images_of_low_contrast(tmp_path):
    trains = [pale(DIGITS.train.take(np.arange(site, 240, 3))) for site in range(3)]
    test = pale(DIGITS.test.take(np.arange(200)))
    means = np.array([trains[0].inputs[trains[0].labels == label].mean(0) for label in range(10)])
    alone = np.mean(((test.inputs[:, None] - means) ** 2).sum((2, 3, 4)).argmin(1) == test.labels)

    found = last_round(tmp_path, trains, [test] * 3, rounds=6)

    assert float(found["global"]) >= alone


def test_clients_predict_a_class_that_only_their_partners_have(tmp_path):
    parts = [DIGITS.train.take(np.arange(site, 450, 3)) for site in range(3)]
    trains = [part.take(np.flatnonzero(part.labels != site)) for site, part in enumerate(parts)]
    tests = [DIGITS.test.take(np.flatnonzero(DIGITS.test.labels == site)) for site in range(3)]
    settings = {"architecture": "mlp", "rounds": 8, "training": {"learning_rate": 0.01}}

    assert float(last_round(tmp_path, trains, tests, **settings)["post"]) > 0.1

"""Labels and texts on the command line: `found --draft`, `init` and `data check`."""

import json
import tomllib
from pathlib import Path

import pytest
from PIL import Image

from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import complaint, run

NETWORK = 'name = "first"\nfounders = ["north"]\n'


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def photos():
    Path("photos").mkdir()
    for number in range(12):
        Image.new("L", (4, 4), number).save(f"photos/{number}.png")
    rows = "".join(f"x,{number},{('nil', 'mild')[number % 2]},{(-1, 1)[number % 2]}\n" for number in range(12))
    Path("findings.csv").write_text(f"site,scan,oedema,effusion\n{rows}")
    return ("--labels", "findings.csv", "--image-column", "scan")


def test_a_draft_takes_the_columns_of_a_labels_table(photos):
    drafted = tomllib.loads(run("found", "--draft=photos", *photos, "--target", "effusion").stdout)

    assert (drafted["classes"], "target" in drafted) == (["-1", "1"], False)
    assert "only to images" in complaint(run("found", "--draft", *photos), 2)
    assert "are for --draft" in complaint(run("found", *photos), 2)


def test_init_keeps_a_class_that_looks_missing_and_refuses_a_negative_label(photos):
    def init(classes, target):
        Path("network.toml").write_text(f'{NETWORK}architecture = "mlp/1x4x4/2"\nclasses = {json.dumps(classes)}\n')
        founder = ("--home", target, "--network", "network.toml", "--name", "north", "--json")
        return run("init", *founder, "--data", "photos", *photos, "--target", target)

    assert sum(json.loads(init(["nil", "mild"], "oedema").stdout)["samples"].values()) == 12
    assert "the classes are -1, 1" in init(["0", "1"], "effusion").output


def test_data_check_counts_the_labels_and_the_truncated_texts_of_a_table(tmp_path, monkeypatch):
    install_tiny("bert", tmp_path, monkeypatch)
    settings = 'encoder = "tiny/bert"\ntext = "text"\ntarget = "label"\nclasses = ["card", "fee"]\n'
    Path("network.toml").write_text(NETWORK + settings)
    Path("tickets.csv").write_text(f"text,label\n{'a ' * 70},Card\nwhy,fee\nhello,NA\n")
    Path("other.csv").write_text("text,label\nwhy,fee\nhello,cash\n")

    answer = json.loads(run("data", "check", "tickets.csv", "--json").stdout)

    assert (answer["fits"], answer["rows"], answer["unlabelled"]) == (True, {"card": 1, "fee": 1}, 1)
    assert "1 of 2 texts are truncated" in run("data", "check", "tickets.csv", "--schema", "network.toml").stdout
    assert "such as 'cash'" in run("data", "check", "other.csv").output

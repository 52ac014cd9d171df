"""A notebook shows the class numbers of a task that names no classes."""

from types import SimpleNamespace

import pytest
import torch
from torch import nn

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.node.studies.class_numbers import class_number_notes, numbering_notes
from bflnode.studies import SettingsError, start_testnet

NUMBERS = "The task trains with these class numbers: "


@pytest.mark.parametrize(
    ("sites", "notes"),
    [
        ({"a": ("blue", "red"), "b": ("Blue", "red", "green")}, [f"{NUMBERS}0 = blue, 1 = red, 2 = green."]),
        ({"a": ("0", "1"), "b": ("blue", "red")}, [f"{NUMBERS}0 = blue, 1 = red."]),
        ({"a": (), "b": ("0", "1")}, []),
    ],
)
def test_sites_that_agree_get_the_numbering_without_a_warning(sites, notes):
    assert numbering_notes(sites) == notes


def test_named_classes_are_shown_if_their_order_is_not_that_of_an_image_folder():
    def notes(*names):
        return class_number_notes(SimpleNamespace(module=ModuleSpec(labels=names)), {})

    assert notes("9", "0010") == ["The task trains with these class numbers: 0 = 9, 1 = 0010."]
    assert notes("0010", "9") == []


def test_different_names_with_one_number_are_named_in_a_warning():
    numbering, warning = numbering_notes({"a": ("blue", "red"), "b": ("green", "red")})

    assert numbering == f"{NUMBERS}0 = blue or green, 1 = red."
    assert "trained as one class: 'blue' at a and 'green' at b. If they are different" in warning


class Colours(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(3, 3)

    def forward(self, x):
        return self.head(x)


@pytest.mark.slow
@pytest.mark.usefixtures("forked_recipes", "offline_hub")
def test_a_notebook_names_merged_classes_and_registers_only_labelled_rows():
    datasets, classes, said = pytest.importorskip("datasets"), ["blue", "green", "red"], []

    def site(*names):
        x = [[2.0 * (name == one) for one in classes] for name in (*names, "none")]
        rows = datasets.Dataset.from_dict({"x": x * 10, "label": [0, 1, -1] * 10})
        return (rows.cast_column("label", datasets.ClassLabel(names=list(names))).with_format("torch"),) * 2

    sites = {"a": site("blue", "red"), "b": site("green", "red"), "c": site("blue", "red")}
    with start_testnet(sites=sites, seed=1, config={"training": {"control": False}}, report=said.append) as net:
        with pytest.raises(SettingsError, match="if -1 marks unlabelled samples, remove those"):
            net.train("mlp")
        merged = net.train(Colours, rounds=1).wait(600)
        assert f"{NUMBERS}0 = blue or green, 1 = red." in said
        assert any("trained as one class: 'blue' at a and 'green' at b" in line for line in said)
        assert any("leaves out 10 unlabelled samples" in line for line in said)
        said.clear()
        training = {"rounds": 2, "epochs": 20, "learning_rate": 0.1, "secure_aggregation": True}
        named = net.train(Colours, classes=classes, **training).wait(600)

        assert named.model().predict_labels(2 * torch.eye(3)).tolist() == classes
        assert not [line for line in said if "class numbers" in line or "as one class" in line]
        assert [[row["samples"] for row in one.pay().records] for one in (merged, named)] == [[20] * 3] * 2

"""The manual's remedy for an overconfident encoder head."""

import re

import numpy as np
import pytest
import torch
from scipy.special import softmax

import bflnode
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.models.model_files import content_id, with_description
from tests.installation import ROOT

CLASSES = ("mug", "bike", "mouse", "keyboard")


@pytest.mark.parametrize(("confidence", "expected"), [(3, 3), (0.5, 1)], ids=["overconfident", "underconfident"])
def test_the_manuals_temperature_restores_the_true_probabilities_at_a_site_that_lacks_a_class(confidence, expected):
    true_logits = np.array([*np.log([8, 2, 1]), -30], np.float32)
    network = architecture("linear/1x1x4/4")
    module = network.load(network.initial_weights(0))
    module.decision.load_state_dict({"weight": confidence * torch.eye(4), "bias": torch.zeros(4)})
    weights = network.dump(module)
    model = bflnode.load_model(with_description(weights, ModelDescription(content_id(weights), network.id, CLASSES)))
    embeddings, labels = np.tile(true_logits, (11, 1, 1, 1)), ["mug"] * 8 + ["bike"] * 2 + ["mouse"]

    example = re.search(r"```python\n(from scipy.*?)```", (ROOT / "docs/how-to/encoders.md").read_text(), re.DOTALL)
    names = {"model": model, "held_out": embeddings, "labels": labels, "new_inputs": embeddings[:1]}
    exec(example[1], names)  # noqa: S102 - the manual's example

    assert names["temperature"] == pytest.approx(expected, abs=1e-3)
    by_class = dict(zip(CLASSES, softmax(true_logits * confidence / expected), strict=True))
    assert dict(zip(model.classes_, names["probabilities"][0], strict=True)) == pytest.approx(by_class, abs=1e-3)

"""The expected results, from plain PyTorch and NumPy. Nothing here imports bflnode."""

import numpy as np
import torch
from PIL import Image
from torch.nn import functional

from tests.e2e.saved_models.samples import CENTRES, SCALES

ENCODER = "encoder"
"""The folder of a tiny random checkpoint."""


def pixels(images):
    return torch.tensor(np.stack(images)).permute(0, 3, 1, 2).float()


def divided(images):
    return pixels(images) / 255


def untransposed(images):
    return divided(images).permute(0, 2, 3, 1).reshape(divided(images).shape)


def resized(images):
    """The conversion of an imported image file, which skips any transform."""
    return divided([one.resize((8, 8)) for one in images])


def each(transform):
    return lambda images: torch.stack([transform(one) for one in images])


def table_values(table):
    return torch.tensor(table[list(CENTRES)].to_numpy(np.float32))[:, None, None]


def standardised(table):
    return table_values((table[list(CENTRES)] - list(CENTRES.values())) / list(SCALES.values()))


def image_embeddings(images, mean=(0.485, 0.456, 0.406), std=(0.229, 0.224, 0.225)):
    from transformers import Dinov2Model

    batch = divided([one.resize((16, 16), Image.Resampling.BICUBIC) for one in images])
    batch = (batch - torch.tensor(mean)[:, None, None]) / torch.tensor(std)[:, None, None]
    return 8 * functional.normalize(Dinov2Model.from_pretrained(ENCODER)(batch).last_hidden_state[:, 0])


def text_embeddings(table, column="message"):
    """All texts have the same number of tokens."""
    from tokenizers import Tokenizer
    from transformers import BertModel

    ids = [row.ids for row in Tokenizer.from_file(f"{ENCODER}/tokenizer.json").encode_batch(list(table[column]))]
    model = BertModel.from_pretrained(ENCODER, add_pooling_layer=False)
    return 8 * functional.normalize(model(torch.tensor(ids)).last_hidden_state.mean(1))


def linear(weights, inputs):
    return functional.linear(inputs.flatten(1), weights["decision.weight"], weights["decision.bias"])


def trees(weights, inputs):
    """Walks the tensors that fl/models/forest.py describes. Each column is one input."""
    tensors = {name: one.numpy() for name, one in weights.items()}
    values = inputs.flatten(1).numpy() * tensors["inputs.weight"]
    bins = (values[:, :, None] >= tensors["columns.edges"]).sum(2)
    goes_right = np.unpackbits(tensors["splits.right"].view(np.uint8), axis=-1, bitorder="little")
    scores, rows = 0, np.arange(len(bins))
    for columns, right, leaves in zip(tensors["splits.column"], goes_right, tensors["leaves"], strict=True):
        nodes = np.zeros_like(rows)
        while nodes.min() < len(columns):
            nodes = 2 * nodes + 1 + right[nodes, bins[rows, columns[nodes]]]
        scores += leaves[nodes - len(columns)]
    return linear(weights, torch.tensor(scores))


def gam(weights, inputs):
    """Adds the terms that docs/reference/model-files.md describes. Each column is one input, and a number."""
    rows = inputs.flatten(1)
    squeezed = (2 * torch.arange(1, 63).double() / 63 - 1) / 1.4
    cells = (rows[:, :, None] >= (2 * squeezed / (1 - squeezed.abs())).float()).sum(2)
    scores = weights["curves"][64 * torch.arange(rows.shape[1]) + cells].sum(1)
    for columns, starts, core in zip(
        *(weights[f"pairs.{name}"] for name in ("columns", "start", "cores")), strict=True
    ):
        first, second = weights["pairs.bases"][starts + cells[:, columns]].unbind(1)
        scores += torch.einsum("ra,rb,abs->rs", first, second, core)
    return linear(weights, torch.cat([rows, scores], 1))


def module(build):
    def logits(weights, inputs):
        model = build().eval()
        model.load_state_dict(weights, strict=True)
        return model(inputs)

    return logits

"""A `gam` model as a torch module, for `load_model` and for export. Importing this imports torch."""

import numpy as np
import torch
from torch import nn

from bflnode.fl.tensors.weights import Tensors

from .gam import CELLS, EDGES, FUNCTIONS, Column, Gam, spans
from .networks import Classifier, empty_layers

_BLOCK_VALUES = 2**24
"""Bound on the temporary arrays of one batch outside an export."""


class GamCode(nn.Module):
    """Gives (rows, inputs + scores) for encoded rows, as `gam_code` does, with operators that ONNX has."""

    def __init__(self, gam: Gam, inputs: int, scores: int) -> None:
        super().__init__()
        if not gam.columns:
            gam = Gam([Column(1, has_indicator=False)], [np.zeros((2, scores))])
        parts, cells = spans([one.inputs for one in gam.columns]), spans([one.size for one in gam.columns])
        # A row starts in a category's last cell, or in a number's first. An input's sign moves it by whole steps.
        steps = np.zeros((2, inputs, len(parts)), np.float32)
        for index, (column, part) in enumerate(zip(gam.columns, parts, strict=True)):
            if column.levels == 2:
                steps[:, part.start, index] = -1, -2
            elif column.levels:
                steps[0, part.start : part.start + column.levels, index] = np.arange(-column.levels, 0)
            elif column.has_indicator:
                steps[0, part.stop - 1, index] = CELLS
        self.steps = nn.Buffer(torch.tensor(steps).flatten(0, 1))
        self.start = nn.Buffer(torch.tensor([one.levels for one in gam.columns]))
        self.last = nn.Buffer(torch.tensor([one.size - 1 for one in gam.columns]))
        self.is_number = nn.Buffer(torch.tensor([int(not one.levels) for one in gam.columns]))
        self.first_inputs = nn.Buffer(torch.tensor([part.start for part in parts]))
        self.first_cells = nn.Buffer(torch.tensor([span.start for span in cells]))
        self.edges = nn.Buffer(torch.tensor(EDGES))
        self.curves = nn.Buffer(torch.tensor(np.concatenate(gam.curves), dtype=torch.float32))
        self.pair_count = len(gam.pairs)
        if gam.pairs:
            bases = [basis for pair in gam.pairs for basis in pair.bases]
            self.paired = nn.Buffer(torch.tensor([column for pair in gam.pairs for column in pair.columns]))
            self.first_rows = nn.Buffer(torch.tensor([span.start for span in spans([len(one) for one in bases])]))
            self.bases = nn.Buffer(torch.tensor(np.concatenate(bases), dtype=torch.float32))
            self.cores = nn.Buffer(torch.tensor(np.stack([pair.core for pair in gam.pairs])).float().flatten(0, 2))

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Look up all columns and pairs at once."""
        if torch.compiler.is_exporting():
            return self._code(inputs.flatten(1))
        rows = max(1, _BLOCK_VALUES // (len(self.steps) + len(self.start) * CELLS + self.pair_count * FUNCTIONS**2))
        return torch.cat([self._code(block) for block in torch.split(inputs.flatten(1), rows)])

    def _code(self, rows: torch.Tensor) -> torch.Tensor:
        cells = self._cells(rows)
        scores = self.curves[self.first_cells + cells].sum(dim=1)
        if self.pair_count:
            functions = self.bases[self.first_rows + cells[:, self.paired]]
            scores = scores + (functions[:, 0::2, :, None] * functions[:, 1::2, None, :]).flatten(1) @ self.cores
        return torch.cat([rows, scores], dim=1)

    def _cells(self, rows: torch.Tensor) -> torch.Tensor:
        reached = (rows[:, self.first_inputs, None] >= self.edges).float().sum(dim=2).long()
        moved = (torch.cat([rows > 0, rows < 0], dim=1).to(self.steps.dtype) @ self.steps).long()
        cells = self.start + moved + self.is_number * reached
        return torch.minimum(cells.clamp(min=0), self.last)


def load_gam(model: Tensors) -> Classifier:
    """The module of a model's tensors."""
    (classes, width), scores = model["decision.weight"].shape, model["curves"].shape[1]
    with empty_layers():
        decision = nn.Linear(width, classes)
    decision.weight = nn.Parameter(torch.tensor(model["decision.weight"]))
    decision.bias = nn.Parameter(torch.tensor(model["decision.bias"]))
    return Classifier(GamCode(Gam.of(model), width - scores, scores), decision)

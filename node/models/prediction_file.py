"""Prediction files in which every row names its model, so that rows can be merged and still be traced."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bflnode.fl.serving.predictions import Predictions
from bflnode.node.api.learning_types import Model
from bflnode.storage.durable import atomic_file

from .model_identity import identity_json, origin_text


@dataclass(frozen=True, kw_only=True)
class PredictionFile(Predictions):
    """Predictions with the additional JSON keys `model` and `applied`, and the last CSV column `predicted by`."""

    model: Model

    def records(self) -> Iterator[dict[str, Any]]:
        """One record per sample, in order."""
        identity = identity_json(self.model)
        return ({**record, "model": identity, "applied": self.model.get("applied")} for record in super().records())

    def _constant_cells(self) -> dict[str, str]:
        return {"predicted by": origin_text(self.model)}


@dataclass(frozen=True, kw_only=True)
class ExportPredictionFile(Predictions):
    """The same layout for an exported model, whose file has its identity as text."""

    model: Mapping[str, str]

    def records(self) -> Iterator[dict[str, Any]]:
        """One record per sample, in order."""
        return ({**record, "model": self.model, "applied": None} for record in super().records())

    def _constant_cells(self) -> dict[str, str]:
        origin, unfinished = self.model["origin"], self.model["unfinished"]
        return {"predicted by": f"{origin}; unfinished: {unfinished}" if unfinished else origin}


def save_predictions(path: Path, predictions: Predictions) -> None:
    """Write a file in the format of its suffix; raises `OSError`, and leaves an earlier file unchanged then."""
    with atomic_file(path, is_private=True) as file:
        predictions.write(file, path.suffix)

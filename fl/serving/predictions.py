"""What a model says of samples, as people and their other programs take it: records, JSON, or CSV.

Here belongs what a prediction is called, and why it was made. Where samples and models come from is for others.
"""

import csv
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.data.text_flags import text_notes
from bflnode.fl.scoring.decision_rule import Prediction
from bflnode.fl.support.spreadsheet import FORMULA_STARTS as FORMULA_STARTS
from bflnode.fl.support.spreadsheet import inert_row
from bflnode.fl.support.text_file import atomic_text
from bflnode.fl.tables.schemas.columns import NumberColumn, text_of
from bflnode.fl.tables.schemas.translation import Translated
from bflnode.fl.tables.values.table import Column

from .unlabelled import Unlabelled

MAX_REASONS = 3
"""Columns that are named as what speaks for a class."""

LEAST_REASON = 0.1
"""Log-odds from which on a column is worth naming: the odds are a tenth higher with it."""


SUFFIXES = (".csv", ".json")


@dataclass(frozen=True, slots=True)
class Predictions:
    """Predictions for samples.

    Attributes:
        samples: that were classified.
        prediction: what the model said; with reasons for tables, one a column of the schema.
        class_names: in the order of labels.
        kept: columns of the table that are repeated beside predictions.
    """

    samples: Unlabelled
    prediction: Prediction
    class_names: Sequence[str]
    kept: Sequence[Column] = ()

    def __len__(self) -> int:
        return len(self.samples.names)

    def records(self) -> Iterator[dict[str, Any]]:
        """One a sample, in their order."""
        kept = [(column.name, column.verbatim()) for column in self.kept]
        for place, sample in enumerate(self.samples.names):
            yield {
                "sample": sample,
                "kept": {name: texts[place] for name, texts in kept},
                **self._outcome(place),
                "reasons": self._reasons(place),
                **self._explanation(place),
                "notes": self._notes(place),
            }

    def _outcome(self, index: int) -> dict[str, Any]:
        prediction = self.prediction
        if prediction.values is not None:
            return {"target": self.class_names[0], "value": float(prediction.values[index])}
        label, probabilities = int(prediction.labels[index]), prediction.probabilities[index].tolist()
        named = {"label": label, "name": self.class_names[label]}
        return {**named, "probability": probabilities[label], "probabilities": probabilities}

    def write(self, path: Path) -> None:
        """Write all of them to a file that ends in one of `SUFFIXES`.

        Raises:
            OSError: it can't be written; nothing is left of it then.
        """
        if path.suffix.lower() == ".json":
            with atomic_text(path) as file:
                file.write(json.dumps(list(self.records()), indent=2, ensure_ascii=False))
        else:
            with atomic_text(path, "utf-8-sig") as file:  # spreadsheets need the mark
                csv.writer(file).writerows(map(inert_row, self._cells_with_notes()))

    def _notes(self, index: int) -> list[str]:
        """Reasons to distrust a row's prediction, such as a discarded value."""
        rows, flags = self.samples.rows, self.samples.text_flags
        about_text = [] if flags is None else text_notes(int(flags[index]))
        if rows is None:
            return [*self.samples.notes.get(index, ()), *about_text]
        about_row = rows.table.structure.row_notes.get(index)
        return [*([about_row] if about_row else []), *rows.notes.get(index, ()), *about_text]

    def _cells_with_notes(self) -> Iterator[list[object]]:
        """Append a column of notes if there are any, so that the other columns keep their positions."""
        notes = ["; ".join(self._notes(index)) for index in range(len(self))]
        if not any(notes):
            return self._cells()
        return ([*row, note] for row, note in zip(self._cells(), ["notes", *notes], strict=True))

    def _cells(self) -> Iterator[list[object]]:
        names = [column.name for column in self.kept]
        is_numeric = self.prediction.values is not None
        outcome = ["class", *(f"probability of {name}" for name in self.class_names), "what speaks for it"]
        if is_numeric:
            outcome = [f"predicted {self.class_names[0]}", "largest effects"]
        yield [self.samples.kind, *names, *outcome]
        for record in self.records():
            shares = [f"{share:.4f}" for share in record.get("probabilities", ())]
            predicted = rounded_text(record["value"], 7) if is_numeric else record["name"]
            texts = (record["sample"], *record["kept"].values(), predicted)
            yield [*texts, *shares, reasons_text(record["reasons"])]

    def _explanation(self, index: int) -> dict[str, Any]:
        """All contributions of an additive model."""
        found, rows = self.prediction, self.samples.rows
        if found.reasons is None or found._intercepts is None or found._rivals is None or rows is None:
            return {}
        names = [one.column.name for one in rows.columns]
        explanation = {
            "against": self.class_names[found._rivals[index]] if found.values is None else None,
            "intercept": float(found._intercepts[index]),
            "contributions": dict(zip(names, found.reasons[index].tolist(), strict=True)),
        }
        return {"explanation": explanation}

    def _reasons(self, place: int) -> list[dict[str, Any]]:
        """The columns that speak most for a sample's class, or move its value most, the strongest first."""
        found, rows = self.prediction.reasons, self.samples.rows
        if found is None or rows is None:
            return []
        is_numeric = self.prediction.values is not None
        strengths = np.abs(found[place]) if is_numeric else np.where(found[place] >= LEAST_REASON, found[place], 0)
        return [
            {
                "column": rows.columns[column].column.name,
                "value": _value(rows.columns[column], place),
                "effect" if is_numeric else "log_odds": float(found[place, column]),
            }
            for column in np.argsort(-strengths, kind="stable")[:MAX_REASONS].tolist()
            if strengths[column]
        ]


def reasons_text(reasons: Sequence[Mapping[str, Any]]) -> str:
    """Reasons in a line: each with how many times higher it makes the odds, or with what it adds to the value."""
    return ", ".join(f"{one['column']} {one['value']} ({_effect_text(one)})" for one in reasons)


def rounded_text(value: float, digits: int) -> str:
    """A number with so many significant digits."""
    return text_of(float(f"{value:.{digits}g}"))


def _effect_text(reason: Mapping[str, Any]) -> str:
    if "effect" in reason:
        return ("+" if reason["effect"] > 0 else "") + rounded_text(reason["effect"], 3)
    return f"x{np.exp(min(reason['log_odds'], 20)):.1f}"


def _value(found: Translated, place: int) -> str:
    """A table's value in the schema's terms."""
    value = float(found.values[place])
    if np.isnan(value):
        return "missing"
    if isinstance(found.column, NumberColumn):
        return rounded_text(value, 6)
    return found.column.levels[int(value)]

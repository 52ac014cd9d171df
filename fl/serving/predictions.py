"""What a model says of samples, as people and their other programs take it: records, JSON, or CSV.

Here belongs what a prediction is called, and why it was made. Where samples and models come from is for others.
"""

import csv
import io
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise, repeat
from math import isnan
from typing import Any, BinaryIO, TextIO, TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.text_flags import text_notes
from bflnode.fl.scoring.decision_rule import Prediction
from bflnode.fl.support.json_text import list_chunks
from bflnode.fl.support.spreadsheet import inert_column, inert_row
from bflnode.fl.tables.schemas.columns import NumberColumn, text_of
from bflnode.fl.tables.schemas.translation import Translated
from bflnode.fl.tables.values.table import Column

from .unlabelled import Unlabelled

MAX_REASONS = 3
"""Columns that are named as what speaks for a class."""

LEAST_REASON = 0.1
"""Log-odds from which on a column is worth naming: the odds are a tenth higher with it."""


SUFFIXES = (".csv", ".json")

_BLOCK_ROWS = 4096
"""Rows that are formatted together, column by column. Only one block's texts are in memory."""

_EXACT_DIGITS = 15
"""A decimal number with up to so many digits survives a round trip through a float."""

_Item = TypeVar("_Item")


@dataclass(frozen=True, slots=True)
class _Reasons:
    """The reasons of a block of rows, row after row, and within a row the strongest first.

    Attributes:
        counts: each row's number of reasons.
        names: each reason's column.
        values: that column's value in the row.
        effects: the log-odds or the amount that it adds.
    """

    counts: list[int]
    names: list[str]
    values: list[str]
    effects: NDArray[np.float64]

    def by_row(self, items: list[_Item]) -> Iterator[list[_Item]]:
        """Split a list with one item per reason."""
        return (items[start:end] for start, end in pairwise(accumulate(self.counts, initial=0)))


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
        key = "log_odds" if self.prediction.values is None else "effect"
        for block in self._blocks():
            found = self._reasons(block)
            parts = zip(found.names, found.values, found.effects.tolist(), strict=True)
            by_row = found.by_row([{"column": name, "value": value, key: effect} for name, value, effect in parts])
            samples = zip(self.samples.names[block], by_row, self._explanations(block), strict=True)
            for place, (sample, reasons, explanation) in enumerate(samples, block.start):
                yield {
                    "sample": sample,
                    "kept": {name: texts[place] for name, texts in kept},
                    **self._outcome(place),
                    "reasons": reasons,
                    **explanation,
                    "notes": self._notes(place),
                }

    def _blocks(self) -> Iterator[slice]:
        return (slice(start, min(start + _BLOCK_ROWS, len(self))) for start in range(0, len(self), _BLOCK_ROWS))

    def _outcome(self, index: int) -> dict[str, Any]:
        prediction = self.prediction
        if prediction.values is not None:
            return {"target": self.class_names[0], "value": float(prediction.values[index])}
        label, probabilities = int(prediction.labels[index]), prediction.probabilities[index].tolist()
        named = {"label": label, "name": self.class_names[label]}
        return {**named, "probability": probabilities[label], "probabilities": probabilities}

    def write(self, file: BinaryIO, suffix: str) -> None:
        """Write all of them in the format of one of `SUFFIXES`. The file stays open."""
        is_json = suffix.lower() == ".json"
        text = io.TextIOWrapper(file, "utf-8" if is_json else "utf-8-sig", newline="")  # spreadsheets need the mark
        if is_json:
            text.writelines(list_chunks(self.records(), ensure_ascii=False))
        else:
            self._write_csv(text)
        text.detach()

    def _notes(self, index: int) -> list[str]:
        """Reasons to distrust a row's prediction, such as a discarded value."""
        rows, flags = self.samples.rows, self.samples.text_flags
        about_text = [] if flags is None else text_notes(int(flags[index]))
        if rows is None:
            return [*self.samples.notes.get(index, ()), *about_text]
        about_row = rows.table.structure.row_notes.get(index)
        return [*([about_row] if about_row else []), *rows.notes.get(index, ()), *about_text]

    def _constant_cells(self) -> dict[str, str]:
        """Further CSV columns that have the same text in every row, by their heading."""
        return {}

    def _write_csv(self, file: TextIO) -> None:
        """A column of notes comes last, and only if there are any, so that the other columns keep their positions."""
        notes = ["; ".join(self._notes(index)) for index in range(len(self))]
        last = {"notes": notes} if any(notes) else {}
        kept, constants = [column.verbatim() for column in self.kept], self._constant_cells()
        outcome = ["class", *(f"probability of {name}" for name in self.class_names), "what speaks for it"]
        if self.prediction.values is not None:
            outcome = [f"predicted {self.class_names[0]}", "largest effects"]
        writer = csv.writer(file)
        writer.writerow(inert_row([self.samples.kind, *(one.name for one in self.kept), *outcome, *constants, *last]))
        for block in self._blocks():
            names = self.samples.names[block]
            columns = [
                *(texts[block] for texts in kept),
                *self._outcome_columns(block),
                *([text] * len(names) for text in constants.values()),
                *(texts[block] for texts in last.values()),
            ]
            first = names if isinstance(names, range) else [inert_row([name])[0] for name in names]
            writer.writerows(zip(first, *map(inert_column, columns), strict=True))

    def _outcome_columns(self, block: slice) -> list[list[str]]:
        """The predicted value, or the class and each class's probability; and then the reasons."""
        found, ranked = self.prediction, self._reasons(block)
        effects = (_odds_texts if found.values is None else _amount_texts)(ranked.effects)
        parts = zip(ranked.names, ranked.values, effects, strict=True)
        reasons = list(map(", ".join, ranked.by_row([f"{name} {value} ({effect})" for name, value, effect in parts])))
        if found.values is not None:
            return [[rounded_text(value, 7) for value in found.values[block].tolist()], reasons]
        shares = ([f"{share:.4f}" for share in column] for column in found.probabilities[block].T.tolist())
        return [[self.class_names[label] for label in found.labels[block].tolist()], *shares, reasons]

    def _explanations(self, block: slice) -> Iterator[dict[str, Any]]:
        """For each row, all contributions of an additive model."""
        found, rows = self.prediction, self.samples.rows
        if found.reasons is None or found._intercepts is None or found._rivals is None or rows is None:
            yield from repeat({}, block.stop - block.start)
            return
        names = [one.column.name for one in rows.columns]
        for index in range(block.start, block.stop):
            explanation = {
                "against": self.class_names[found._rivals[index]] if found.values is None else None,
                "intercept": float(found._intercepts[index]),
                "contributions": dict(zip(names, found.reasons[index].tolist(), strict=True)),
            }
            yield {"explanation": explanation}

    def _reasons(self, block: slice) -> _Reasons:
        """For each row, the columns that speak most for its class, or move its value most."""
        if self.prediction.reasons is None or (rows := self.samples.rows) is None:
            return _Reasons([0] * (block.stop - block.start), [], [], np.empty(0))
        found, is_numeric = self.prediction.reasons[block], self.prediction.values is not None
        strengths = np.abs(found) if is_numeric else np.where(found >= LEAST_REASON, found, 0)
        ranked = np.argsort(-strengths, axis=1, kind="stable")[:, :MAX_REASONS]
        is_named = np.take_along_axis(strengths, ranked, axis=1) != 0
        places, columns = is_named.nonzero()[0], ranked[is_named]
        names, values = np.empty((2, len(places)), object)
        for index in np.unique(columns).tolist():
            column, chosen = rows.columns[index], np.flatnonzero(columns == index)
            names[chosen], values[chosen] = column.column.name, _value_texts(column, block.start + places[chosen])
        return _Reasons(is_named.sum(axis=1).tolist(), names.tolist(), values.tolist(), found[places, columns])


def reasons_text(reasons: Sequence[Mapping[str, Any]]) -> str:
    """Reasons in a line: each with how many times higher it makes the odds, or with what it adds to the value."""
    return ", ".join(f"{one['column']} {one['value']} ({_effect_text(one)})" for one in reasons)


def rounded_text(value: float, digits: int) -> str:
    """A number with so many significant digits."""
    text = "%.*g" % (digits, value)  # noqa: UP031 - much quicker than a nested format
    return text if value and "e" not in text and digits <= _EXACT_DIGITS else text_of(float(text))


def _effect_text(reason: Mapping[str, Any]) -> str:
    texts, key = (_amount_texts, "effect") if "effect" in reason else (_odds_texts, "log_odds")
    return texts(np.array([reason[key]], np.float64))[0]


def _amount_texts(effects: NDArray[np.float64]) -> list[str]:
    return [("+" if effect > 0 else "") + rounded_text(effect, 3) for effect in effects.tolist()]


def _odds_texts(log_odds: NDArray[np.float64]) -> list[str]:
    return [f"x{odds:.1f}" for odds in np.exp(np.minimum(log_odds, 20)).tolist()]


def _value_texts(found: Translated, places: NDArray[np.intp]) -> NDArray[np.object_]:
    """Some rows' values in the schema's terms."""
    column, values = found.column, found.values[places].tolist()
    if isinstance(column, NumberColumn):
        return np.array(["missing" if isnan(value) else rounded_text(value, 6) for value in values], object)
    return np.array(["missing" if isnan(value) else column.levels[int(value)] for value in values], object)

"""Units in which sites measure the same thing, and what takes one to the other.

Factors of laboratory values are those of the molar masses (mg/dl and mmol/l, µmol/l).
"""

import re
from collections import Counter
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.characters import is_printable

from .cells import plain
from .numerals import numeral
from .raw import FormattedNumber, IndexedCells, cell_text
from .table import Column, name_key


@dataclass(frozen=True, slots=True)
class Conversion:
    """What takes numbers in one unit to another: number x factor + offset.

    Attributes:
        what: is measured; empty where it holds for everything.
        source: the unit the numbers are in.
        target: the unit that is wanted.
        factor: by which they are multiplied.
        offset: which is added then.
    """

    what: str
    source: str
    target: str
    factor: float
    offset: float = 0.0

    @property
    def is_molar(self) -> bool:
        """Whether the factor depends on the substance."""
        return "mol" in self.source + self.target

    def apply(self, numbers: NDArray[np.float64]) -> NDArray[np.float64]:
        """The same in the other unit."""
        return numbers * self.factor + self.offset

    def reversed(self) -> "Conversion":
        """The other way round."""
        return Conversion(self.what, self.target, self.source, 1 / self.factor, -self.offset / self.factor)


_ONE_WAY = (
    Conversion("cholesterol", "mmol/l", "mg/dl", 38.67),
    Conversion("triglycerides", "mmol/l", "mg/dl", 88.57),
    Conversion("glucose", "mmol/l", "mg/dl", 18.02),
    Conversion("urea", "mmol/l", "mg/dl", 6.006),
    Conversion("urea nitrogen", "mmol/l", "mg/dl", 2.801),
    Conversion("calcium", "mmol/l", "mg/dl", 4.008),
    Conversion("creatinine", "µmol/l", "mg/dl", 0.01131),
    Conversion("bilirubin", "µmol/l", "mg/dl", 0.05847),
    Conversion("uric acid", "µmol/l", "mg/dl", 0.01681),
    Conversion("iron", "µmol/l", "µg/dl", 5.585),
    Conversion("vitamin D", "nmol/l", "ng/ml", 0.4006),
    Conversion("haemoglobin", "mmol/l", "g/dl", 1.611),
    Conversion("HbA1c", "mmol/mol", "%", 0.09148, 2.152),
    Conversion("temperature", "°F", "°C", 5 / 9, -160 / 9),
    Conversion("temperature", "K", "°C", 1.0, -273.15),
    Conversion("pressure", "kPa", "mmHg", 7.501),
    Conversion("pressure", "psi", "bar", 0.06895),
    Conversion("length", "inch", "cm", 2.54),
    Conversion("length", "m", "cm", 100.0),
    Conversion("length", "mm", "cm", 0.1),
    Conversion("length", "m", "mm", 1000.0),
    Conversion("mass", "lb", "kg", 0.4536),
    Conversion("mass", "g", "kg", 0.001),
    Conversion("energy", "kcal", "kJ", 4.184),
    Conversion("concentration", "g/l", "g/dl", 0.1),
    Conversion("concentration", "g/l", "mg/dl", 100.0),
    Conversion("concentration", "mg/l", "mg/dl", 0.1),
    Conversion("time", "months", "years", 1 / 12),
    Conversion("time", "days", "years", 1 / 365.25),
    Conversion("time", "minutes", "hours", 1 / 60),
    Conversion("time", "seconds", "minutes", 1 / 60),
    Conversion("share", "%", "1", 0.01),
)

CONVERSIONS = (*_ONE_WAY, *(one.reversed() for one in _ONE_WAY))
"""All, in both directions."""

_UNITS = {conversion.source for conversion in CONVERSIONS} - {"1"}

_SPELLINGS = {
    name_key(spelling): name_key(unit)
    for unit, spellings in {
        "years": "year yrs yr y jahre ans años",
        "months": "month mos mo mths mth monate mois meses",
        "weeks": "week wks wk wochen",
        "days": "day d tage jours días",
        "hours": "hour hrs hr h",
        "minutes": "minute mins min",
        "seconds": "second secs sec s",
        "kg": "kgs kilogram kilograms",
        "g": "gram grams",
        "lb": "lbs pound pounds",
        "m": "metre metres meter meters",
        "cm": "centimetre centimetres centimeter centimeters",
        "mm": "millimetre millimetres millimeter millimeters",
        "inch": "inches in",
        "°C": "degC celsius",
        "°F": "degF fahrenheit",
        "%": "percent pct",
    }.items()
    for spelling in spellings.split()
}
"""Other spellings of common units."""

_BRACKET = re.compile(r"[(\[]([^()\[\],=]{1,20})[)\]]\s*$")

_QUANTITIES = {
    name_key(name): quantity
    for quantity, names in {
        "age": "alter âge edad età idade leeftijd ålder alder wiek возраст",
        "sex": "gender geschlecht sexe sexo sesso geslacht kön køn płeć пол",
        "cholesterol": "chol cholesterin cholestérol colesterol totchol totalcholesterol",
        "triglycerides": "trig triglyceride triglyzeride",
        "glucose": "glu gluc glukose glucosa",
        "urea": "harnstoff",
        "urea nitrogen": "bun",
        "calcium": "ca kalzium calcio",
        "creatinine": "crea creat kreatinin créatinine creatinina serumcreatinine",
        "bilirubin": "bili bilirubine bilirrubina",
        "uric acid": "urate harnsäure",
        "iron": "eisen",
        "vitamin D": "vitd",
        "haemoglobin": "hb hgb hemoglobin hämoglobin",
        "HbA1c": "a1c",
        "temperature": "temp temperatur température temperatura",
        "mass": "weight gewicht poids peso",
    }.items()
    for name in (quantity, *names.split())
}
"""Abbreviations and translations of common column names."""


def quantity_of(name: str) -> str:
    """Return the standard name of a well-known column, such as "calcium" for "Ca (mg/dl)"; else an empty string."""
    return _QUANTITIES.get(name_key(split_unit(name)[0]), "")


def split_unit(name: str) -> tuple[str, str]:
    """Split a column name such as "weight (kg)" or "body_mass_g" into the rest and the unit, which may be empty."""
    bracket = _BRACKET.search(name)
    if bracket and not bracket[1].strip().isdigit():
        return name[: bracket.start()], bracket[1].strip()
    last = re.split(r"[_\s]", name)[-1]
    return (name.removesuffix(last), last) if last != name and last in _UNITS else (name, "")


def stated_unit(column: Column) -> str:
    """Return the unit that stands beside most of a column's numbers, or else in its name; it may be empty."""
    units = Counter[str]()
    if isinstance(column.raw, IndexedCells):
        for cell, rows in zip(column.raw.values, np.bincount(column.raw.codes).tolist(), strict=False):
            if isinstance(cell, str | FormattedNumber) and (found := numeral(plain(cell_text(cell)))):
                units[found.unit if is_printable(found.unit) else ""] += rows
    return max(units, key=units.__getitem__, default="") or split_unit(column.name)[1]


def is_known_unit(unit: str) -> bool:
    """Whether some conversion starts from the unit. Other spellings do not count: "(min)" may be a minimum."""
    return name_key(unit) not in _SPELLINGS and unit_key(unit) in map(unit_key, _UNITS)


def unit_key(unit: str) -> str:
    """Normalise a unit for comparison: µmol/L and umol/l are equal, and so are yrs and years."""
    key = name_key(unit)
    return _SPELLINGS.get(key, key).replace("μ", "u")

"""Write a table of patients for each of four hospitals, to try `bflnode testnet run --sites`.

python tables.py FOLDER              made-up patients
python tables.py FOLDER DOWNLOADS    those of the UCI heart disease data: its files have no names of columns

That dataset is by Janosi, Steinbrunn, Pfisterer and Detrano (https://doi.org/10.24432/C52P4X, CC BY 4.0).
The target is `diagnosis`: 0 means healthy, and 1 to 4 mean ill.
"""

import csv
import random
import sys
from collections.abc import Iterable
from math import exp
from pathlib import Path

COLUMNS = (
    *("age", "sex", "pain", "pressure", "cholesterol", "sugar", "ecg", "pulse", "angina", "depression"),
    *("slope", "vessels", "thal", "diagnosis"),
)

PUBLISHED = {
    "cleveland": "processed.cleveland.data",
    "budapest": "processed.hungarian.data",
    "zurich": "processed.switzerland.data",
    "longbeach": "processed.va.data",
}

PATIENTS = {"cleveland": 300, "budapest": 290, "zurich": 120, "longbeach": 200}


def made_up(hospital: str) -> Iterable[list[object]]:
    """Patients who are the more likely ill the older they are, and the lower their pulse is."""
    draw = random.Random(hospital)
    for _ in range(PATIENTS[hospital]):
        age, pulse = round(draw.gauss(54, 9)), round(draw.gauss(145, 22))
        pain, angina = draw.choice((1, 2, 3, 4, 4)), int(draw.random() < 0.35)
        risk = (age - 54) / 9 + (145 - pulse) / 22 + 0.8 * (pain - 3) + 1.5 * angina
        is_ill = draw.random() < 1 / (1 + exp(-1.5 * risk))
        # Zurich doesn't measure cholesterol, and writes 0.
        cholesterol = 0 if hospital == "zurich" else round(draw.gauss(245, 45))
        yield [
            *(age, draw.randrange(2), pain, round(draw.gauss(131, 17)), cholesterol, int(draw.random() < 0.15)),
            *(draw.randrange(3), pulse, angina, round(abs(draw.gauss(1, 1)), 1), draw.choice((1, 1, 2, 2, 3))),
            *(draw.randrange(4), draw.choice((3, 3, 6, 7)), draw.randrange(1, 5) if is_ill else 0),
        ]


def published(file: Path) -> Iterable[list[str]]:
    """Patients as UCI has them."""
    with file.open(newline="", encoding="ascii") as rows:
        yield from csv.reader(rows)


def main() -> None:
    """Write the tables."""
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    for hospital, name in PUBLISHED.items():
        rows = list(made_up(hospital) if len(sys.argv) == 2 else published(Path(sys.argv[2]) / name))
        if any(row[COLUMNS.index("cholesterol")] in (0, "0") for row in rows):  # it was not measured
            (folder / f"{hospital}.toml").write_text('missing.cholesterol = ["0"]\n')
        with (folder / f"{hospital}.csv").open("w", newline="", encoding="ascii") as file:
            csv.writer(file, lineterminator="\n").writerows([COLUMNS, *rows])


if __name__ == "__main__":
    main()

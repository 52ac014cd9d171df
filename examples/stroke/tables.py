"""Write a table of stroke patients for each of four countries, to try `bflnode testnet run --sites`.

python tables.py FOLDER              synthetic patients
python tables.py FOLDER TRIAL.csv    the rows of a table that has the same columns, and `country`

The columns follow the International Stroke Trial database (Sandercock, Niewada and Czlonkowska 2011,
https://doi.org/10.7488/ds/104, ODC-By). `poor_outcome` means dead or dependent at six months.
"""

import csv
import random
import sys
from collections.abc import Iterator
from math import exp
from pathlib import Path

COLUMNS = ("aspirin", "age", "sex", "pressure", "conscious", "subtype", "poor_outcome")

COUNTRIES = {"uk": "UK", "italy": "ITAL", "switzerland": "SWIT", "poland": "POLA"}
"""Each site's code in the International Stroke Trial."""

PATIENTS = {"uk": 6000, "italy": 3400, "switzerland": 1600, "poland": 750}

CONSCIOUS = {"F": 0.0, "D": 1.3, "U": 2.2}
SUBTYPES = {"LACS": 0.0, "PACS": 0.5, "POCS": -0.1, "TACS": 1.4}
"""Effects on the log-odds of a poor outcome in the synthetic data."""


def synthetic(site: str) -> Iterator[list[object]]:
    """Patients for whom aspirin has a true odds ratio of 0.9; the baseline risk differs by site."""
    draw = random.Random(site)
    baseline = draw.gauss(0, 0.4)
    for _ in range(PATIENTS[site]):
        aspirin, age = draw.choice("NY"), min(99, round(draw.gauss(72, 11)))
        conscious = draw.choices(list(CONSCIOUS), (76, 22, 2))[0]
        subtype = draw.choices(list(SUBTYPES), (24, 40, 12, 24))[0]
        log_odds = baseline - 0.105 * (aspirin == "Y") + 0.05 * (age - 72) + CONSCIOUS[conscious] + SUBTYPES[subtype]
        outcome = "yes" if draw.random() < 1 / (1 + exp(-log_odds)) else "no"
        yield [aspirin, age, draw.choice("FM"), round(draw.gauss(160, 25)), conscious, subtype, outcome]


def from_trial(path: Path, site: str) -> list[list[str]]:
    """A site's patients in the trial's table."""
    with path.open(newline="", encoding="utf-8-sig") as file:
        rows = csv.DictReader(file)
        if missing := [name for name in ("country", *COLUMNS) if name not in (rows.fieldnames or ())]:
            sys.exit(f"{path} lacks the columns {', '.join(missing)}")
        return [[row[name] for name in COLUMNS] for row in rows if row["country"] == COUNTRIES[site]]


def main() -> None:
    """Write the tables."""
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    for site in COUNTRIES:
        rows = synthetic(site) if len(sys.argv) == 2 else from_trial(Path(sys.argv[2]), site)
        with (folder / f"{site}.csv").open("w", newline="", encoding="utf-8") as file:
            csv.writer(file, lineterminator="\n").writerows([COLUMNS, *rows])


if __name__ == "__main__":
    main()

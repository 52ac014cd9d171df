"""Splits the colon cancer trial of R's `survival` package into the tables of four sites.

    python tables.py FOLDER

The rows, with their source and licence, are in tests/data/clinical. They were assigned to sites at random.
"""

import csv
import sys
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2] / "tests" / "data" / "clinical" / "colon.csv"
SITES = ("north", "east", "south", "west")
YES_NO = {"0": "no", "1": "yes"}


def recoded(row: dict[str, str]) -> dict[str, str]:
    return {
        "arm": row["rx"],
        "sex": {"0": "F", "1": "M"}[row["sex"]],
        "age": row["age"],
        "obstruction": YES_NO[row["obstruct"]],
        "adherence": YES_NO[row["adhere"]],
        "nodes": row["nodes"],
        "days": row["time"],
        "status": {"0": "alive", "1": "dead"}[row["status"]],
    }


def main(folder: Path) -> None:
    with SOURCE.open(newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    folder.mkdir(parents=True, exist_ok=True)
    for number, site in enumerate(SITES, 1):
        own = [recoded(row) for row in rows if row["site"] == str(number)]
        with (folder / f"{site}.csv").open("w", newline="", encoding="utf-8") as file:
            writer = csv.DictWriter(file, list(own[0]))
            writer.writeheader()
            writer.writerows(own)


if __name__ == "__main__":
    main(Path(sys.argv[1]))

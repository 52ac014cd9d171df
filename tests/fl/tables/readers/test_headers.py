"""Headers with odd names, and files that were joined from several exports."""

import csv
import io
import random

import numpy as np
import openpyxl
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.fl.tables.readers import delimited, layout, regular_text
from bflnode.fl.tables.readers.reading import SharedRead, read_table
from bflnode.fl.tables.values.table import Reading
from bflnode.node.privacy.datasets.people import source_table

from .test_regular_text import readers_used  # noqa: F401 - a fixture

NAMES = ("30d_mortality", "2h glucose", "1stFlrSF", "65+", "<18", "18-64", "%", "#", "2020-01-31", "ward", "Größe")
VALUES = (
    lambda draw: draw.randrange(2),
    lambda draw: draw.choice([None, *[draw.randrange(900) / 4] * 5]),
    lambda draw: draw.choice(["no", "yes"]),
)


def exports(draw):
    columns = {name: draw.choice(VALUES) for name in draw.sample(NAMES, draw.randrange(1, 5))}
    columns |= {"age": lambda draw: draw.randrange(20, 90), "id": lambda draw: f"p{draw.randrange(999)}"}
    order = draw.sample(list(columns), len(columns))
    sizes = [draw.choice([3, 22, 23, 24, 38, 39, 40, 90]) for _ in range(draw.randrange(2, 4))]
    return [[{name: columns[name](draw) for name in order} for _ in range(size)] for size in sizes]


def exported(rows, names, separator, quoting):
    text = io.StringIO()
    writer = csv.DictWriter(text, names, delimiter=separator, quoting=quoting, lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def as_generated(parts):
    rows = [row for part in parts for row in part]
    return {name: [np.nan if row[name] is None else row[name] for row in rows] for name in rows[0]}


@pytest.mark.slow
def test_joined_exports_are_exact_or_refused(tmp_path, monkeypatch, readers_used):  # noqa: F811
    for name, size in {"HEAD_ROWS": 20, "HEAD_LINES": 25, "TAIL_LINES": 40}.items():
        monkeypatch.setattr(regular_text, name, size)
    monkeypatch.setattr(layout, "HEAD_ROWS", 20)
    path = tmp_path / "all.csv"
    for seed in range(150):
        draw = random.Random(seed)
        parts, separator, quoting = exports(draw), draw.choice(",\t|"), draw.randrange(2)
        names = list(parts[0][0])
        last_order = names if seed % 3 else draw.sample(names, len(names))
        texts = [exported(part, last_order if part is parts[-1] else names, separator, quoting) for part in parts]
        expected = as_generated(parts)
        mark, below = draw.choice(["", "\ufeff"]), draw.choice(["", separator.join(["----"] * len(names)) + "\n"])
        texts = [mark + text.replace("\n", "\n" + below, 1) for text in texts]
        path.write_text("".join(texts), encoding="utf-8")
        for threshold, reading in ((2**40, Reading()), (0, Reading()), (0, Reading(for_prediction=True))):
            monkeypatch.setattr(delimited, "MIN_ARROW_BYTES", threshold)
            if last_order != names:
                row = "".join(texts[:-1]).count("\n") + 1
                with pytest.raises(DatasetError, match=f"second header in row {row},"):
                    read_table(path, reading)
                continue
            table = read_table(path, reading)
            assert [column.name for column in table.columns] == names, seed
            for column in table.columns:
                values = column.texts if column.numbers is None else column.numbers
                np.testing.assert_equal(values.tolist(), expected[column.name], f"seed {seed}")
    assert readers_used["arrow"] > 10


def written(folder, text):
    (folder / "table.csv").write_text(text.replace(" ", "\n") + "\n")
    return folder / "table.csv"


@pytest.mark.parametrize("second", ["ID,WEIGHT,AGE", "id,weight", "ward,id,age,weight", "id,weight,age,"])
def test_a_header_that_shifts_columns_is_refused(tmp_path, second):
    with pytest.raises(DatasetError, match="second header in row 4"):
        read_table(written(tmp_path, f"id,age,weight a,50,80 b,51,81 {second} c,82,52"))


def test_a_workbook_with_a_reordered_header_is_refused(tmp_path):
    book = openpyxl.Workbook()
    for row in (["id", 2019, 2020], ["a", 1, 2], ["id", 2020, 2019], ["b", 2, 1]):
        book.active.append(row)
    book.save(tmp_path / "table.xlsx")
    with pytest.raises(DatasetError, match="second header in row 3"):
        read_table(tmp_path / "table.xlsx")


@pytest.mark.parametrize(
    "text",
    [
        "id,age,fever,cough 1,50,fever,cough 2,51,cough,fever 3,52,no,no",
        "Smoker,Diabetic smoker,diabetic no,no no,diabetic",
        "a,b,c -,-,- +,-,+ +,+,-",
        "refused,5kg,P1 50,6.5kg,P2 51,7kg,P3",
        "refused,2020-01-01 50,2020-01-02 51,2020-01-03",
    ],
)
def test_records_that_resemble_a_header_are_kept(tmp_path, text):
    assert read_table(written(tmp_path, text)).rows == 3


@pytest.mark.parametrize("above", ["", "person,dose,response "])
def test_a_known_name_proves_the_header_in_both_steps_of_an_import(tmp_path, above):
    path = written(tmp_path, f"{above}patient_id,0.5,1.5 a,1,2 b,3,4 c,5,6")
    options = TableOptions(unit="Patient ID", shared_read=SharedRead())
    assert not options.shared_read.first(path, Reading()).has("patient_id")
    for table in (read_site(path, options).table, source_table(path, None, None, options)):
        assert ([column.name for column in table.columns], table.rows) == (["patient_id", "0.5", "1.5"], 3)

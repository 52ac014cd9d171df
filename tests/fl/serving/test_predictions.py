"""What becomes of predictions: the columns that speak for a class, and files that spreadsheets don't compute."""

import csv
import json
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import architecture
from bflnode.fl.scoring.decision_rule import prediction_of
from bflnode.fl.serving.predictions import Predictions
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.serving.unlabelled import Unlabelled, read_unlabelled
from bflnode.fl.tables.prediction_rows import MisfitError
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.models.prediction_file import save_predictions

SCHEMA = Schema.from_document(
    {
        "target": "diagnosis",
        "clip": 5,
        "classes": {"healthy": ["no"], "=ill": ["yes"]},
        "columns": {
            "age": {"centre": 50, "scale": 10, "low": 0, "high": 120},
            "cholesterol": {"unit": "mg/dl", "centre": 240, "scale": 50},
            "pain": {"levels": ["none", "some", "strong"]},
        },
    }
)
TABLE = "patient,age,cholesterol,pain\n=1+1,70,240,strong\nB,50,,none\n"
CHOSEN = architecture(f"linear/1x1x{SCHEMA.features}/2")
WEIGHTS = {"age": 0.5, "cholesterol": 1.0, "pain none": -0.5, "pain some": 0.0, "pain strong": 0.25}
"""How much each input speaks for being ill."""


def model() -> bytes:
    initial = parse(CHOSEN.initial_weights(0), CHOSEN.table)
    weight, bias = sorted(initial, key=lambda name: -initial[name].ndim)
    rows = np.array([[0.0] * SCHEMA.features, list(WEIGHTS.values())], np.float32)
    return serialize({weight: rows, bias: np.zeros(2, np.float32)})


def predicted(samples: Unlabelled, *kept: str) -> Predictions:
    assert samples.rows is not None
    prediction = prediction_of(
        SiteModel(CHOSEN, is_newton=False, is_fitted=False).function(model()), samples.inputs, parts=SCHEMA.parts
    )
    return Predictions(samples, prediction, SCHEMA.class_names, [samples.rows.table.column(name) for name in kept])


def read(path: Path, text: str = TABLE, answers: bytes = b"") -> Unlabelled:
    path.write_text(text)
    return read_unlabelled(path, CHOSEN.input_shape, SCHEMA, answers)


def test_what_speaks_for_a_class_is_what_its_odds_would_lose(tmp_path: Path) -> None:
    first, second = predicted(read(tmp_path / "new.csv")).records()

    assert (first["name"], second["name"]) == ("=ill", "healthy")
    assert [(one["column"], one["value"]) for one in first["reasons"]] == [("age", "70"), ("pain", "strong")]
    assert [one["log_odds"] for one in first["reasons"]] == pytest.approx([2 * 0.5, 2 * 0.25])
    assert first["probability"] == pytest.approx(1 / (1 + np.exp(-1.5)))
    assert [one["column"] for one in second["reasons"]] == ["pain"]


def test_texts_stay_texts_in_a_spreadsheet(tmp_path: Path) -> None:
    predictions = predicted(read(tmp_path / "new.csv"), "patient", "age")
    save_predictions(tmp_path / "out.csv", predictions)

    with (tmp_path / "out.csv").open(encoding="utf-8-sig", newline="") as file:
        heading, first, second = csv.reader(file)
    assert heading[:6] == ["row", "patient", "age", "class", "probability of healthy", "probability of =ill"]
    assert first == ["1", "'=1+1", "70", "'=ill", "0.1824", "0.8176", "age 70 (x2.7), pain strong (x1.6)"]
    assert second[1] == "B"

    save_predictions(tmp_path / "out.json", predictions)
    assert json.loads((tmp_path / "out.json").read_text("utf-8"))[0]["kept"] == {"patient": "=1+1", "age": "70"}


def test_one_patient_in_another_unit_is_asked_about_and_then_understood(tmp_path: Path) -> None:
    usual = read(tmp_path / "usual.csv", "age,cholesterol,pain\n50,240,some\n")
    other = "age,cholesterol,pain\n50,6.206,some\n"

    with pytest.raises(MisfitError) as refused:
        read(tmp_path / "other.csv", other)
    (finding,) = refused.value.findings
    assert finding.answers == ("factor.cholesterol = 38.67",)
    assert str(refused.value).endswith(f"cholesterol {finding.text} `factor.cholesterol = 38.67`")
    assert refused.value.__notes__[0].endswith("\n    factor.cholesterol = 38.67")

    understood = read(tmp_path / "other.csv", other, finding.answers[0].encode())
    assert understood.inputs == pytest.approx(usual.inputs, abs=1e-3)


def test_answers_about_a_new_file_add_to_those_about_the_earlier_one(tmp_path: Path) -> None:
    usual = read(tmp_path / "usual.csv", "age,cholesterol,pain\n50,240,some\n")
    earlier = b'value.pain.etwas = "some"\nmissing.age = ["999"]\nmissing.gone = ["999"]\ncolumn.pain = "Schmerz"\n'

    (tmp_path / "new.toml").write_text("factor.cholesterol = 38.67\n")
    for name in ("Schmerz", "pain"):
        samples = read(tmp_path / "new.csv", f"age,cholesterol,{name}\n50,6.206,etwas\n999,6.206,etwas\n", earlier)
        assert samples.inputs[0] == pytest.approx(usual.inputs[0], abs=1e-3)
        assert samples.inputs[1, 0, 0, 0] == 0


def test_how_an_earlier_file_was_saved_says_nothing_about_the_next(tmp_path: Path) -> None:
    earlier = 'encoding = "cp1252"\nheader = 3\nseparator = ";"\ndecimal = ","\nvalue.pain."mäßig" = "some"\n'.encode()

    samples = read(tmp_path / "new.csv", "age,cholesterol,pain\n50.5,240.125,mäßig\n", earlier)

    assert samples.rows is not None
    assert [column.values.tolist() for column in samples.rows.columns] == [[50.5], [240.125], [1]]


def test_an_answered_unit_that_a_new_file_is_not_in_is_asked_about(tmp_path: Path) -> None:
    with pytest.raises(MisfitError) as refused:
        read(tmp_path / "new.csv", "age,cholesterol,pain\n50,240,some\n", b"factor.cholesterol = 38.67\n")

    assert "it fits without the unit conversion" in refused.value.findings[0].text
    (tmp_path / "new.toml").write_text("factor.cholesterol = 1\n")
    samples = read(tmp_path / "new.csv", "age,cholesterol,pain\n50,240,some\n", b"factor.cholesterol = 38.67\n")
    assert samples.rows is not None
    assert samples.rows.columns[1].values.tolist() == [240]


def test_a_number_that_cannot_be_counts_as_missing_and_is_said(tmp_path: Path) -> None:
    samples = read(tmp_path / "new.csv", "age,cholesterol,pain\n530,240,some\n")

    assert samples.inputs[0, 0, 0, 0] == 0
    assert samples.rows is not None
    assert "outside 0 to 120" in " ".join(samples.rows.remarks)


def test_a_folder_of_images_is_classified_by_path(tmp_path: Path) -> None:
    from PIL import Image

    (tmp_path / "photos" / "ward").mkdir(parents=True)
    for name, light in (("b.png", 10), ("ward/a.png", 250)):
        Image.new("L", (8, 8), light).save(tmp_path / "photos" / name)

    samples = read_unlabelled(tmp_path / "photos", (1, 4, 4))
    assert (samples.names, samples.inputs.shape) == (["b.png", "ward/a.png"], (2, 1, 4, 4))
    assert samples.inputs.max(axis=(1, 2, 3)).tolist() == [10, 250]

    with pytest.raises(DatasetError, match="is not a table, but this model needs tabular data"):
        read_unlabelled(tmp_path / "photos", CHOSEN.input_shape, SCHEMA)


def written(folder: Path, text: str) -> list[dict[str, str]]:
    save_predictions(folder / "out.csv", predicted(read(folder / "new.csv", text), "id"))
    with (folder / "out.csv").open(encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


@pytest.mark.parametrize(
    "ids", [["2024.10", "2024.1", "-1.5", "NA"], ["007", " a  b ", "A", "a", "-", "+49", "1.2.24"]]
)
def test_kept_cells_are_unchanged_except_formulas(tmp_path: Path, ids: list[str]) -> None:
    for formulas in ([], ["-1+1", "@a", " =1", "-A1"]):
        rows = written(
            tmp_path, "id,age,cholesterol,pain\n" + "".join(f"{one},50,240,some\n" for one in ids + formulas)
        )

        assert [row["id"] for row in rows] == ids + [f"'{formula}" for formula in formulas]


def test_every_input_row_has_an_output_row(tmp_path: Path) -> None:
    lines = [",years,mg/dl,", *["A,50,240,some"] * 3, ",,,", "Total,150,720,", "Max Fir,530,200,some", "B,,,", ",,,"]
    rows = written(tmp_path, "id,age,cholesterol,pain\n" + "\n".join(lines) + "\n\n")

    assert [row["id"] for row in rows] == [line.split(",")[0] for line in lines]
    assert [index for index, row in enumerate(rows) if not row["notes"]] == [1, 2, 3]
    assert "age 530" in rows[6]["notes"]


def test_footer_does_not_stop_a_prediction(tmp_path: Path) -> None:
    rows = written(tmp_path, "age,id,cholesterol,pain\n50,A,240,some\n\nSource: ward 3\nPrinted on Monday\n")

    assert [bool(row["notes"]) for row in rows] == [False, True, True]

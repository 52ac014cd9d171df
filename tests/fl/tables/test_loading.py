"""The part of a column mapping that goes into an exported model."""

from bflnode.fl.tables.mapping_file import prediction_mapping
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.schema import Schema

SCHEMA = Schema.from_document(
    {
        "target": "ill",
        "classes": {"no": [0], "yes": [1]},
        "columns": {"chol": {"centre": 200, "scale": 50}, "age": {"centre": 50, "scale": 10}},
    }
)
MAPPING = b"""# Mrs Miller has withdrawn
unit = "patient"
separator = ";"
decimal = ","
leave_out.patient = ["P17"]
missing.patient = ["P0"]
missing.age = ["199"]
column.chol = "Cholesterin"
factor.chol = 38.67
value.ward.Miller = "east"
"""


def test_an_exported_mapping_reads_rows_alike_and_names_nobody(tmp_path):
    (new := tmp_path / "new.csv").write_text("patient;Cholesterin;age\nP1;5,2;199\nP17;6,1;40\n")
    exported = prediction_mapping(MAPPING, SCHEMA)

    assert [word for word in ("Miller", "patient", "P17", "P0") if word in exported] == []
    expected = load_rows(new, SCHEMA, MAPPING).inputs.tolist()
    assert load_rows(new, SCHEMA, exported.encode()).inputs.tolist() == expected
    (tmp_path / "new.toml").write_bytes(MAPPING)
    assert load_rows(new, SCHEMA, exported.encode()).inputs.tolist() == expected


def test_a_mapping_that_changes_no_prediction_is_not_exported():
    assert prediction_mapping(b"", SCHEMA) == prediction_mapping(b'unit = "id"\nsheet = "A"\n', SCHEMA) == ""


def test_a_column_that_the_exporting_site_lacks_gets_a_note_whose_line_restores_it(tmp_path):
    (new := tmp_path / "new.csv").write_text("chol,age\n250,60\n150,40\n")
    lacking = b'column.chol = ""'

    rows = load_rows(new, SCHEMA, lacking)

    assert not rows.inputs[..., 0].any()
    (remark,) = rows.remarks
    assert remark.startswith("chol is in the table, but counts as missing")
    for line, expected in ((remark.rpartition(": ")[2], load_rows(new, SCHEMA)), (lacking.decode(), rows)):
        new.with_suffix(".toml").write_text(line)
        answered = load_rows(new, SCHEMA, lacking)
        assert (answered.inputs.tolist(), answered.remarks) == (expected.inputs.tolist(), ())
    (other := tmp_path / "other.csv").write_text("age\n60\n40\n")
    assert load_rows(other, SCHEMA, lacking).remarks == ()

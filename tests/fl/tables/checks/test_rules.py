"""A rule in the answers file takes effect, or its author is told."""

from pathlib import Path

import pytest

from bflnode.fl.tables.loading import TableOptions, read_site
from tests.fl.tables.checks.test_parsing import one_column, schema_of


@pytest.mark.parametrize(
    ("cells", "answers", "kept"),
    [
        (["yes", "no", "No.", "No.", "n/a", ""], 'leave_out.x = ["no", "n/a", ""]', 1),
        (["1"] * 20 + ["withdrawn"], 'leave_out.x = ["withdrawn"]', 20),
        (["1", "9"], "leave_out.x = [9]\nmissing.x = [9]", 1),
        (["1", "9", "NA"], 'leave_out.x = [""]\nmissing.x = [9]', 1),
        (["2024-01-01", "2024-01-02"], 'leave_out.x = ["2024-01-02"]', 1),
        (["1001.0", "1001", "1001a", "P7"], "leave_out.x = [1001]", 2),
    ],
)
def test_leave_out_matches_cells_as_written(tmp_path: Path, cells: list[str], answers: str, kept: int) -> None:
    site = read_site(one_column(tmp_path, cells, answers))
    assert (site.table.rows, site.findings) == (kept, ())


@pytest.mark.parametrize(
    ("cells", "answers", "text", "is_serious"),
    [
        (["Y", "N"], 'leave_out.x = ["no"]', 'write leave_out.x = ["no", "N"]', True),
        (["Y", "Y"], 'leave_out.x = ["no"]', 'matches no row with ["no"]', False),
        (["Y", "N", ""], 'leave_out.x = ["N"]', "keeps rows in which the value is missing", False),
        (["Y", "N"], "missing.x = [99]", "missing.x matches no row", False),
        (["Y", "N"], 'value.x.ja = "Y"', "value.x matches no row", False),
        (["Y", "N"], "factor.y = 18", "factor.y has no effect", False),
    ],
)
def test_ineffective_rule_is_reported(
    tmp_path: Path, cells: list[str], answers: str, text: str, is_serious: bool
) -> None:
    options = TableOptions(schema=schema_of(x={"levels": ["N", "Y"]}))
    (finding,) = read_site(one_column(tmp_path, cells, answers), options).findings
    assert text in finding.text
    assert finding.is_serious == is_serious

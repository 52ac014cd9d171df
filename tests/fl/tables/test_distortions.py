"""A draft and an import report each change to a table, once."""

import numpy as np
import pytest

from bflnode.fl.models.forest import BINS
from bflnode.fl.sums.trees.layout import cell_count
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.sites import common_schema, parted
from bflnode.node.membership.founding.sites import SiteNetworkOptions, draft_options, model_settings
from tests.fl.tables.tables import csv_of, table_of

TREES = DraftOptions(for_trees=True)


def regions(count):
    return [f"r{row % count}" for row in range(6 * count)] + ["rare"] * 2


def with_target(**columns):
    return table_of(**columns, y=np.random.default_rng(0).integers(2, size=len(next(iter(columns.values())))))


def test_merged_frequent_values_are_reported():
    (line,) = drafted(with_target(region=regions(50)), "y").decisions()
    assert line.startswith("region: 20 of 50 frequent values, in 40 % of the rows, are merged into `other`.")


def test_trees_keep_frequent_values_up_to_their_bins_and_no_rare_one():
    few, many = (drafted(with_target(region=regions(count)), "y", options=TREES) for count in (50, 150))
    assert (set(few.schema.columns[0].levels), few.decisions()) == ({*regions(50), "other"} - {"rare"}, [])
    assert cell_count(many.schema.columns[0]) == BINS
    assert "24 of 150 frequent values" in many.remarks["region"]


def test_trees_lose_no_column_to_further_levels():
    table = with_target(**{f"c{number}": regions(55) for number in range(80)})
    assert len(drafted(table, "y", options=TREES).schema.columns) == 80


@pytest.mark.parametrize(("depth", "levels"), [(4, 51), (8, 31)])
def test_further_levels_never_push_a_trials_histograms_over_their_limit(depth, levels):
    table = table_of(**{f"c{number}": regions(50) for number in range(40)}, y=[f"k{row % 20}" for row in range(302)])
    options = draft_options(SiteNetworkOptions(), model_settings({"architecture": "trees", "depth": depth}))
    assert len(drafted(table, "y", options=options).schema.columns[0].levels) == levels


def test_a_grade_keeps_its_classes_and_the_draft_suggests_regression():
    draft = drafted(table_of(sex=["f", "m"] * 37, G3=[*range(6, 18)] * 6 + [0, 19]), "G3")
    assert draft.decisions() == ["G3: drafted as 12 classes; for a quantity, give --regression"]


def test_one_dropped_row_gives_one_warning(tmp_path, caplog):
    path = csv_of(tmp_path / "a.csv", sex=["f", "m"] * 30 + ["f"], y=[0, 1, 2] * 20 + [7])
    assert load_table(path, TableOptions(target="y")).dropped == 1
    (line,) = (line for line in caplog.messages if "left out" in line)
    assert "y has '7' in 1 row, which match no class" in line
    assert "--regression" in line


def test_a_draft_has_the_mapped_values(tmp_path):
    mapping = 'value.pain.9 = ""\nvalue.sex.w = "f"\nvalue.y.2 = "1"\nvalue.same.b = "a"\nvalue.test."-" = "no"'
    columns = {"pain": [1, 2, 3, 9] * 15, "sex": ["m", "w", "f", "m", "m"] * 12, "same": ["a", "b"] * 30}
    path = csv_of(tmp_path / "a.csv", mapping, **columns, test=["yes", "-"] * 30, y=[0, 1, 2] * 20)
    site = load_table(path, TableOptions(target="y"))
    assert [one.levels for one in site.schema.columns] == [("1", "2", "3"), ("f", "m"), ("no", "yes")]
    assert site.data.histogram() == (20, 40)
    assert np.isnan(site.data.exact[:, :3]).sum(axis=0).tolist() == [15, 0, 0]


def test_a_shifted_standardised_column_is_not_taken_for_another_unit():
    values = np.random.default_rng(1).normal(0.5, 1, 200)
    schema = drafted(with_target(x=values), "y").schema
    shifted = checked(with_target(x=values + 5.5), schema)
    assert shifted.fits
    assert ["similar spread" in shifted.findings[0].text, "are clipped" in shifted.findings[1].text] == [True, True]
    assert not checked(with_target(x=values * 100), schema).fits


def test_a_column_that_only_a_smaller_site_has_is_reported(caplog):
    common_schema([with_target(sex=["f", "m"] * 30), with_target(sex=["f", "m"] * 20, pain=[1, 2] * 20)], "y")
    assert caplog.messages == ["drafted schema: left out: pain is not in the largest site's table, site.csv"]


def test_rows_without_a_site_are_reported(caplog):
    parted(with_target(site=["a", "b", None] * 4), "site")
    assert caplog.messages == ["site.csv: left out: 4 rows without site"]

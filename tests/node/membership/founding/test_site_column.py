"""One table with a column that names the site."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.progress import silent
from bflnode.node.membership.founding.sites import SiteNetworkOptions, data_of_all
from tests.fl.tables.checks.test_code_hints import patients
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.tables import csv_of

SITES = ["a"] * 20 + ["b"] * 20


def test_site_with_other_codes_is_stopped_under_a_given_schema(tmp_path: Path) -> None:
    wish = SiteNetworkOptions(settings={"schema": replace(schema_of(x={"levels": [0, 1]}), version=2).to_document()})
    assert list(data_of_all(csv_of(tmp_path / "t.csv", site=SITES, x=[0, 1] * 20), "site", wish, silent)) == ["a", "b"]
    with pytest.raises(DatasetError, match="site b: x is coded 1/2"):
        data_of_all(csv_of(tmp_path / "t.csv", site=SITES, x=[0, 1] * 10 + [1, 2] * 10), "site", wish, silent)


def test_a_reversed_site_in_its_own_file_stops_an_experiment_until_it_is_mapped(tmp_path: Path) -> None:
    south, wish = patients(1), SiteNetworkOptions(target="y")
    south["y"] = 1 - south["y"]
    csv_of(tmp_path / "north.csv", **patients(0, rows=300))
    csv_of(tmp_path / "south.csv", **south)
    with pytest.raises(DatasetError, match=r"south: y correlates .* write value\.y\.0 = "):
        data_of_all(tmp_path, "", wish, silent)
    csv_of(tmp_path / "south.csv", "value.y.0 = 1\nvalue.y.1 = 0", **south)
    assert list(data_of_all(tmp_path, "", wish, silent)) == ["north", "south"]


def test_pooled_synonyms_are_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = csv_of(tmp_path / "t.csv", site=SITES, x=[0, 1] * 20, y=["alive", "dead"] * 10 + ["alive", "died"] * 10)
    data_of_all(path, "site", SiteNetworkOptions(target="y"), silent)
    assert "y has ['died'], where the largest site has ['dead']" in caplog.text

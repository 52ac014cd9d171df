"""Sites' tables as they arrive: with other names for the same classes, or with a README beside them."""

import re
from dataclasses import asdict
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.loaders.datasets import load
from bflnode.fl.support.progress import silent
from bflnode.node.membership.founding.sites import SiteNetworkOptions, agreed_by, sites_in
from bflnode.node.testnets.auto.advice import trial_advice
from bflnode.node.testnets.folder import TestnetOptions as Options
from tests.node.testnets.auto.test_advice import report_of
from tests.node.testnets.auto.trials import created, write_table


@pytest.fixture(autouse=True)
def three_sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("sites").mkdir()
    for name, rows in {"east": 60, "north": 61, "west": 70}.items():
        write_table(f"sites/{name}/t.csv", rows)


def recode_largest_site():
    file = Path("sites/west/t.csv")
    file.write_text(file.read_text().replace(",no", ",Fine").replace(",yes", ",Broken"))


def drafted():
    return agreed_by(Path("sites"), sites_in(Path("sites")), SiteNetworkOptions(target="has failed"), silent)


def test_the_site_with_other_labels_is_told_a_mapping_that_works(caplog):
    recode_largest_site()
    agreed, (east, north, west) = drafted()
    assert len(agreed["schema"]["classes"]) == 4
    assert (east.label_mismatch, north.label_mismatch) == ("", "")
    assert west.label_mismatch.startswith("has failed has ['Broken', 'Fine'], where 2 sites have ['no', 'yes'].")
    assert caplog.messages == [f"sites/west/t.csv: {west.label_mismatch}"]

    line, file = re.search(r"`(.+)` for each to (\S+),", west.label_mismatch).groups()
    Path(file).write_text(f"{line.replace('NAME', 'yes')}\n{line.replace('Broken', 'Fine').replace('NAME', 'no')}")
    agreed, sites = drafted()
    assert list(agreed["schema"]["classes"]) == ["no", "yes"]
    assert not any(site.label_mismatch for site in sites)


@pytest.mark.slow
def test_the_report_names_other_labels_first_and_alone_if_the_model_fails_there():
    recode_largest_site()
    testnet = created("net", "--sites", "sites", "--outcome", "has failed")
    report = report_of(testnet.options, "none") | {"label_mismatches": testnet.label_mismatches}
    mismatch = f"The labels of west do not match the other sites'. At west, {testnet.label_mismatches['west']}"
    assert trial_advice(report).text.startswith(f"{mismatch} Privacy noise may")

    report["models"]["west"] = {"is_uninformative": True}
    assert asdict(trial_advice(report)) == {"text": mismatch, "command": ""}


def test_a_table_is_used_despite_documentation_beside_it(caplog):
    for file in ("sites/README.txt", "sites/east/README.txt", "sites/east/codes.pdf"):
        Path(file).write_text("Exported on Monday")
    assert [site.path for site in drafted()[1]] == [Path("sites", name, "t.csv") for name in ("east", "north", "west")]
    assert caplog.messages == ["sites/east/t.csv is the table of east; not read: README.txt, codes.pdf"]


def test_a_folder_with_two_possible_tables_is_refused_as_such():
    Path("sites/east/more.txt").write_text("heat,load")
    east = sites_in(Path("sites"))[0]
    with pytest.raises(DatasetError, match=r"east has no images, and is not a table: there are 1 \.csv, 1 \.txt"):
        load(east.kind, east.path)


def test_advice_for_a_second_trial_says_if_the_test_split_changes():
    report = report_of(Options(sites="sites", target="has failed"), "rounds", {"rounds": 20})
    report["chain"]["epsilon"] = 0
    assert "test split" not in trial_advice(report).text
    report["options"]["address"] = "127.0.0.1"
    assert "Trials with guests differ in their test split" in trial_advice(report).text

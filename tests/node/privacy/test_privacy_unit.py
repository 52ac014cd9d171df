"""The person is the privacy unit without any option, and tables that were stored without a unit get one safely."""

import pytest

from bflnode.fl.data.splitting import unit_count
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.datasets.lost_exports import lost_exports
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.testnets.site_data import read_sites, with_outcome

from .exports import showing_the_chain
from .sites import Site, patients


def visits(folder, name="north", count=60):
    """Three visits of each patient."""
    return patients(folder, name, count, visits=3)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Version 0.12.0 has stored its first table, without a unit."""
    with monkeypatch.context() as old:
        old.setattr("bflnode.fl.tables.loading.find_unit", lambda *_: "")
        site = Site(tmp_path)
    showing_the_chain(monkeypatch, lambda: site)
    return site


@pytest.fixture
def old_site(site, monkeypatch):
    """Its first task has registered a table of visits that version 0.12.0 stored without a unit."""
    with monkeypatch.context() as old:
        old.setattr("bflnode.fl.tables.loading.find_unit", lambda *_: "")
        old.setattr("bflnode.node.privacy.checks.check_repeated_persons", lambda *_: None)
        add(site, visits(site.folder))
        site.register(0)
    return site


def add(site, path, *options, name="shard"):
    return site.command("data", "add", name, path, "--force", "--confirm", "records", *options)


def test_a_patient_with_several_visits_counts_once_and_can_withdraw(site):
    answer = add(site, visits(site.folder))
    assert (answer["policy"]["unit"], 3 * summary(site.home.shard).units) == ("patient", answer["train"])
    assert site.command("data", "withdraw", "north7", "--yes")["datasets"][0]["rows"] == 3


def test_a_withdrawal_list_that_is_gone_with_its_stamp_stops_all_releases(site):
    add(site, visits(site.folder))
    site.command("data", "withdraw", "north7", "--yes")
    site.home.withdrawal_file.unlink()
    site.home.withdrawal_stamp_file.unlink()
    with pytest.raises(PolicyError, match=r"withdrawals\.json is missing"):
        site.register(0)
    site.command("data", "withdraw", "north7", "--allow-unknown", "--yes")
    site.register(0)


def test_the_owner_can_take_back_a_found_unit_and_later_exports_keep_that(site):
    path = visits(site.folder)
    add(site, path)
    for options in (("--unit", "none"), ()):
        assert add(site, path, *options)["policy"]["unit"] == ""
        site.register(site.publish(epsilon_milli=500))


def test_a_stored_table_without_a_unit_finishes_its_task_and_takes_no_new_private_one(old_site):
    old_site.train(0, 1)
    number = old_site.publish(epsilon_milli=500)
    with pytest.raises(PolicyError, match="import its file again with `bflnode data add shard FILE --force`"):
        old_site.register(number)

    old_site.command("data", "withdraw", "north7", "--allow-unknown", "--yes")
    spent = old_site.budget()["epsilon"]
    assert add(old_site, visits(old_site.folder))["withdrawn_rows"] == 3
    assert old_site.budget()["epsilon"] == spent
    old_site.register(number)


def test_the_import_that_sets_the_unit_binds_the_persons_to_the_budget_that_used_their_rows(old_site):
    add(old_site, visits(old_site.folder))
    later = old_site.folder / "later.csv"
    later.write_text(
        "patient,age,pulse,ill\n" + "".join(f"north{one},{one},{99 + one},{one % 2}\n" for one in range(30, 90))
    )
    confirmed = (f"--confirm=values:{column}" for column in ("age", "pulse", "ill"))
    assert add(old_site, later, "--new-persons", *confirmed, name="later")["known_persons"] == 30


def test_an_export_that_a_task_used_without_a_unit_is_recognised_after_a_loss(old_site):
    add(old_site, visits(old_site.folder, "south"))
    old_site.home.privacy_ledger.with_name("used-.fingerprints").unlink()
    task = old_site.task(0).key
    assert task in {one.task for one in lost_exports(old_site.gate.store, old_site.context)}
    add(old_site, visits(old_site.folder))
    assert task not in {one.task for one in lost_exports(old_site.gate.store, old_site.context)}


@pytest.mark.parametrize(("unit", "expected"), [("", ("patient", 2, 48)), ("none", ("", 3, 144))])
def test_the_identifier_of_dataframes_is_the_unit_and_no_input(tmp_path, unit, expected):
    frame = pytest.importorskip("pandas").read_csv(visits(tmp_path))
    data = with_outcome(frame.assign(patient=frame.index // 3), "ill")
    shard = read_sites({"north": data, "south": data}, TableOptions(unit=unit), seed=0)["north"]
    assert (shard.unit, shard.input_shape[2], pytest.approx(unit_count(shard.train), abs=1)) == expected

"""A person belongs to the first privacy budget that uses them, also after a restore."""

import json

import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.node.owner.binding import choose_dataset
from bflnode.node.owner.enrolment import approve
from bflnode.node.owner.privacy_faults import findings
from bflnode.node.privacy.budget_text import budget_text
from bflnode.node.privacy.datasets.lost_exports import LostExport, lost_exports, lost_text
from bflnode.node.privacy.datasets.used_persons import UsedPersons
from bflnode.node.privacy.policy import PolicyError
from bflnode.storage.durable import write_durably
from tests.node.command_line import run

from .exports import Hospital, persons, showing_the_chain
from .sites import Site, patients

RECORD = ("used-.fingerprints", "used.json")


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Its first task has used the patients of period 1."""
    site = Hospital(tmp_path)
    showing_the_chain(monkeypatch, lambda: site)
    site.add("shard", 1)
    site.learn("shard")
    return site


def lost(site):
    return lost_exports(site.gate.store, site.context)


def test_a_spent_budget_names_the_command_that_gives_the_new_persons_of_an_unused_import_a_budget(site):
    site.learn("shard", 3.1)
    site.add("shard", 3)
    with pytest.raises(PolicyError, match="`bflnode data add NEW-NAME FILE --new-persons`"):
        site.learn("shard")
    refusal = site.refusal("data", "add", "later", site.export(3), "--disjoint")
    assert "30 persons" in refusal
    assert "give --new-persons to leave them out" in refusal

    answer = site.add("later", 3, "--new-persons")
    assert (answer["known_persons"], answer["policy"]["budget"]) == (30, "later")
    assert any("30 known persons are left out" in one and "misjudge" in one for one in answer["warnings"])
    assert "must keep the same patient" in answer["note"]
    assert site.stored("later") == persons(2, 3)
    site.learn("later", 4)
    assert site.budgets() == {one: {"" if one in persons(1, 1) else "later"} for one in persons(1, 3)}


@pytest.mark.parametrize(("first", "second"), [("shard", "later"), ("later", "shard")])
def test_of_two_budgets_that_have_imported_a_person_only_the_first_to_run_a_task_can_use_them(site, first, second):
    site.add("shard", 3)
    warnings = site.add("later", 4, "--disjoint", first=3)["warnings"]
    assert any("30 persons of dataset later are also in dataset shard" in one for one in warnings)
    approved = site.publish(epsilon_milli=500)
    approve(site.gate, site.context, site.task(approved), second)
    site.learn(first)

    before = site.gate.ledger.entries()
    with pytest.raises(PolicyError, match=f"`bflnode data add {second} FILE --force --new-persons`"):
        site.register(approved, second)
    assert site.gate.ledger.entries() == before
    assert findings(site.gate, site.context) == []
    assert [one["name"] for one in site.command("data", "list") if "has persons that" in one["obstacle"]] == [second]

    answer = site.add(second, 4, "--new-persons")
    assert any(f"{second} keeps" in one for one in answer["warnings"]) == (second == "shard")
    site.register(approved, second)
    assert {len(budgets) for budgets in site.budgets().values()} == {1}


def test_an_export_with_persons_of_two_budgets_fits_neither(site):
    site.add("later", 2, "--new-persons")
    site.learn("later")
    for options in (("shard", "--force"), ("third", "--budget", "later"), ("third", "--disjoint")):
        refusal = site.refusal("data", "add", options[0], site.export(3), *options[1:])
        assert refusal.endswith("no single budget covers all its records, so give --new-persons to leave them out\n")


def test_an_export_without_new_persons_changes_nothing(site):
    assert "more new persons" in site.refusal("data", "add", "later", site.export(1), "--new-persons")
    assert site.gate.store.names() == ("shard",)
    assert site.add("later", 2, "--new-persons")["policy"]["budget"] == "later"


def test_new_persons_keep_the_restrictions_and_the_column_mapping_of_their_export(site, tmp_path):
    mapping = tmp_path / "mapping.toml"
    mapping.write_text('factor.pulse = 0.9\nleave_out.patient = ["P35"]\n')
    site.add(
        "shard", 1, "--confirm", "values:pulse", "--answers", mapping, "--requesters", "north", "--privacy", "required"
    )
    for name, period in (("second", 2), ("third", 3)):
        policy = site.add(name, period, "--new-persons")["policy"]
        assert (policy["requesters"], policy["is_default"]) == (site.command("data", "policy")["requesters"], False)
        assert load_shard(site.gate.store.path(name)).answers == load_shard(site.home.shard).answers
    assert site.stored("third") == persons(2, 3) - {35}


@pytest.mark.parametrize("options", [("--disjoint",), ()])
def test_a_dataset_of_other_persons_gets_the_homes_identifier_column(site, options):
    assert site.add("second", 2, *options, first=2)["policy"]["unit"] == "patient"
    site.learn("second")
    assert "30 persons" in site.refusal("data", "add", "third", site.export(3, first=2), "--disjoint")


def test_a_separate_budget_takes_a_likely_identifier_and_says_what_it_cannot_compare(tmp_path):
    site = Site(tmp_path, init=("--unit", "none"))
    site.register(0)
    path = patients(tmp_path, "march")
    path.write_text(path.read_text().replace("patient,", "PatientNo,"))
    answer = site.command("data", "add", "march", path, "--disjoint")
    assert answer["policy"]["unit"] == "PatientNo"
    assert "Tasks have used shard without identifiers" in answer["note"]
    unnamed = ("data", "add", "april", patients(tmp_path, "april"), "--unit", "none")
    assert "give --unit" in run(*unnamed, "--new-persons", "--home", site.home.root).output
    assert "cannot notice" in site.command(*unnamed, "--disjoint")["note"]


def test_a_withdrawn_person_keeps_their_budget_when_they_return(site):
    site.command("data", "withdraw", "P3", "--yes")
    site.command("data", "withdraw", "P3", "--undo", "--yes")
    site.add("later", 2, "--new-persons")
    assert site.stored("later") == persons(2, 2)


def test_a_withdrawal_does_not_bind_the_persons_of_an_unused_import(site):
    site.add("shard", 2)
    site.command("data", "withdraw", "P33", "--yes")
    site.add("later", 2, "--new-persons")
    assert site.stored("later") == persons(2, 2) - {33}


def test_a_running_task_records_the_export_that_replaces_its_data_before_it_trains_on_it(site):
    number = site.publish()
    site.register(number)
    site.add("shard", 2)
    stale = site.gate.plan_model(site.context, site.task(number), 1)
    site.add("shard", 3)
    with pytest.raises(PolicyError, match="was replaced"):
        site.gate.release(site.context, site.task(number), stale.entry)
    site.train(number, 1)
    assert site.add("later", 4, "--new-persons")["known_persons"] == 90


def test_automatic_approval_prefers_the_newest_budget(site):
    site.add("spring", 2, "--new-persons")
    site.learn("spring")
    assert "automatic approval prefers autumn" in site.add("autumn", 3, "--new-persons")["note"]
    site.add("winter", 4, "--budget", "spring", first=4)
    choice = choose_dataset(site.gate, site.context, site.task(site.publish()))
    assert (choice.dataset, choice.others) == ("autumn", ("spring", "winter", "shard"))


def test_a_backup_has_the_persons_of_a_dataset_that_was_never_replaced(site):
    site.restore(site.backup())
    assert "30 persons" in site.refusal("data", "add", "later", site.export(2), "--disjoint")
    assert lost(site) == []


def test_no_new_budget_is_usable_until_the_exports_since_the_backup_are_imported_again(site):
    backup = site.backup()
    tasks = []
    for period in (2, 3):
        site.add("shard", period)
        tasks.append(site.task(site.learn("shard", 1)).key)
    site.restore(backup)
    assert lost(site) == [LostExport(key, "shard", "") for key in tasks]
    assert tasks[0][:12] in run("data", "withdraw", "--confirm-list", "--yes", "--home", site.home.root).output
    assert any("dataset later cannot be used yet" in one for one in site.add("later", 4, "--new-persons")["warnings"])

    for period, key in zip((2, 3), tasks, strict=True):
        with pytest.raises(PolicyError, match=f"does not know the persons of task {key[:12]}"):
            site.learn("later")
        assert f"This is the export of task {key[:12]}" in site.add("shard", period)["note"]
    with pytest.raises(PolicyError, match="has persons that the home's privacy budget has used"):
        site.learn("later")
    site.add("later", 4, "--new-persons")
    site.learn("later")
    assert site.stored("later") == persons(4, 4)


@pytest.mark.parametrize(("name", "options"), [("shard", ()), ("later", ("--new-persons",))])
def test_an_export_is_recognised_after_its_withdrawals_were_repeated(site, name, options):
    backup = site.backup()
    site.add(name, 2, *options)
    site.command("data", "withdraw", "P40", "--yes")
    site.learn(name)
    site.restore(backup)
    for person in ("P40", "P41"):
        site.command("data", "withdraw", person, "--allow-unknown", "--yes")
    site.add("shard", 1)

    assert "This is the export of task" in site.add(name, 2, *options)["note"]
    assert (lost(site), site.stored(name) & {40, 41}) == ([], set())
    site.command("data", "withdraw", "P41", "--undo", "--yes")
    site.add("third", 3, "--new-persons")
    assert site.stored("third") == persons(3, 3)


def test_the_advice_after_a_restore_has_a_command_for_each_dataset(site):
    site.add("later", 2, "--new-persons")
    backup = site.backup()
    site.learn("later")
    site.add("shard", 3, "--new-persons")
    site.learn("shard")
    site.restore(backup)
    text = lost_text(site.gate.store, lost(site))
    for name, period in (("later", 2), ("shard", 3)):
        assert f"`bflnode data add {name} FILE --force --new-persons`" in text
        site.add(name, period, "--new-persons")
    assert lost(site) == []


@pytest.mark.parametrize("option", ["--new-persons", "--disjoint"])
def test_known_records_under_other_identifiers_are_refused_for_that_reason(site, option):
    path = site.export(2)
    path.write_text(path.read_text().replace("\nP", "\nN-"))
    assert "give each person the same" in site.refusal("data", "add", "later", path, option)


@pytest.mark.parametrize("option", ["--new-persons", "--disjoint"])
def test_new_persons_with_the_records_of_used_ones_are_named(site, option):
    first = 1 if option == "--new-persons" else 2
    twins = [line.replace("P", " T") for line in site.export(1).read_text().splitlines(keepends=True)[6:]]
    path = site.export(2, first)
    path.write_text(path.read_text() + "".join(twins))
    refusal = site.refusal("data", "add", "later", path, option)
    assert "25 records of dataset later are also in" in refusal
    assert "This concerns patient T5, T6, T7, T8, T9, T10, T11, T12, T13, T14 and 15 more. If those" in refusal
    site.add("later", 2, option, first=first)
    assert site.stored("later") == persons(2, 2)


def test_a_restored_budget_says_that_it_is_an_estimate(site):
    backup = site.backup()
    site.learn("shard")
    assert "possibly too high" not in budget_text(site.budget())
    site.restore(backup)
    assert "possibly too high" in budget_text(site.budget())
    site.add("shard", 1)
    assert "possibly too high" in budget_text(site.budget())


def test_the_budget_that_the_lost_tasks_were_charged_to_goes_on(site):
    backup = site.backup()
    site.add("shard", 2)
    site.learn("shard")
    site.restore(backup)
    assert not any("cannot be used" in one for one in site.add("shard", 3)["warnings"])
    site.confirm()
    site.learn("shard")


def test_an_older_budget_takes_no_further_persons_while_another_budgets_export_is_missing(site):
    site.add("later", 2, "--new-persons")
    backup = site.backup()
    site.learn("later", 4)
    site.restore(backup)
    site.add("shard", 1)
    site.confirm()
    site.learn("shard", 1)
    site.add("shard", 2)
    with pytest.raises(PolicyError, match=r"does not know the persons of task \w+ \(dataset later\)"):
        site.learn("shard", 1)


def test_a_budget_that_the_backup_lacks_gets_its_own_costs_back_when_its_export_is_imported_first(site):
    backup, spent = site.backup(), site.budget()["epsilon"]
    site.add("later", 2, "--new-persons")
    site.learn("later", 3)
    site.restore(backup)
    assert [one.budget for one in lost(site)] == [None]
    assert "counts against every budget" in lost_text(site.gate.store, lost(site))
    assert "this home has no dataset yet" in site.refusal("data", "withdraw", "P1", "--yes")
    site.add("shard", 1)
    site.add("later", 2, "--new-persons")
    site.confirm()
    site.add("third", 3, "--new-persons")
    site.learn("third", 4)
    assert site.stored("third") == persons(3, 3)
    assert [site.budget(name)["epsilon"] for name in ("", "later")] == pytest.approx([spent, 3])


def test_a_confirmed_loss_counts_everybody_imported_so_far_as_used(site):
    site.add("other", 9, "--disjoint", first=9)
    site.learn("other")
    backup = site.backup()
    site.add("shard", 2)
    site.learn("shard")
    site.restore(backup)
    site.add("shard", 6, first=6)  # replaced before the confirmation
    site.add("shard", 3)
    site.add("other", 9, first=9)
    site.confirm()
    assert "cannot start a new budget" in site.refusal(
        "data", "add", "a", site.export(3), "--disjoint", "--confirm-lost"
    )
    assert "now count as used" in site.add("shard", 3, "--confirm-lost")["note"]
    assert "had no effect" in site.add("shard", 4, "--confirm-lost")["note"]

    site.add("later", 9, "--new-persons")
    assert site.stored("later") == persons(4, 5) | persons(7, 8)
    site.learn("later")
    site.learn("other")


def test_a_new_budget_waits_until_a_restored_node_has_caught_up(site):
    site.restore(site.backup(), has_caught_up=False)
    site.add("later", 2, "--new-persons")
    site.confirm()
    number = site.publish()
    approve(site.gate, site.context, site.task(number), "later")
    with pytest.raises(PolicyError, match="waits until the node has caught up"):
        site.register(number, "later")
    site.catch_up()
    site.register(number, "later")


def test_a_new_data_key_makes_the_record_useless_and_holds_new_budgets(site):
    site.home.data_key_file.unlink()
    site.add("shard", 1)
    site.add("later", 2, "--new-persons")
    with pytest.raises(PolicyError, match="does not know the persons"):
        site.learn("later")


@pytest.mark.parametrize("is_restored", [False, True])
def test_the_used_dataset_of_an_earlier_release_is_recorded_and_its_unused_one_is_not(site, monkeypatch, is_restored):
    site.add("spare", 3, first=3)
    with monkeypatch.context() as old:
        old.setattr(UsedPersons, "record", lambda *_: None)
        old.setattr(UsedPersons, "complete", lambda *_: None)
        site.add("shard", 2)
        key = site.task(site.learn("shard")).key
    site.home.privacy_ledger.with_name("used.json").unlink()
    if is_restored:
        site.restore(site.backup())
        site.add("shard", 3)
        assert lost(site) == [LostExport(key, "shard", "")]
        site.add("shard", 2)
    site.add("later", 3, "--new-persons")
    assert (site.stored("later"), lost(site)) == (persons(3, 3), [])


def test_persons_whom_an_earlier_release_gave_two_budgets_are_reported_and_used_by_neither(site, monkeypatch):
    site.add("later", 2, "--new-persons")
    site.add("shard", 2)
    site.learn("later")
    with monkeypatch.context() as old:
        old.setattr("bflnode.node.privacy.gate.check_persons", lambda *_: None)
        site.learn("shard")
    assert {one.kind for one in findings(site.gate, site.context)} == {"weaker-policy"}
    for name in ("shard", "later"):
        with pytest.raises(PolicyError, match="has persons that"):
            site.learn(name, 1)


def test_a_damaged_list_of_used_datasets_stops_releases_and_can_be_deleted(site):
    index = site.home.privacy_ledger.with_name("used.json")
    index.write_text("{")
    with pytest.raises(Exception, match="is damaged, so no dataset is used: delete it"):
        site.learn("shard")
    index.unlink()
    site.learn("shard")
    assert (index.exists(), lost(site)) == (True, [])


def spoil(site, earlier, fingerprints, index):
    """Damage the two files of the record. `earlier` has their older content."""
    record, listed = (site.home.privacy_ledger.with_name(name) for name in RECORD)
    content = record.read_bytes()
    record.unlink()
    if fingerprints != "deleted":
        record.write_bytes({"intact": content, "truncated": content[:-5], "older": earlier[0]}[fingerprints])
    if index == "deleted":
        listed.unlink()
    elif index == "older":
        listed.write_bytes(earlier[1])
    elif index == "without hashes":  # as versions up to 0.12.0 write it
        listed.write_text(
            json.dumps({key: one for key, one in json.loads(listed.read_text()).items() if key != "hashes"})
        )


def record_of(site):
    return [site.home.privacy_ledger.with_name(name).read_bytes() for name in RECORD]


@pytest.mark.parametrize(
    ("fingerprints", "index"),
    [("deleted", "intact"), ("truncated", "intact"), ("older", "older"), ("deleted", "without hashes")],
)
def test_a_spoilt_record_of_a_stored_dataset_is_written_again(site, fingerprints, index):
    earlier = record_of(site)
    site.add("shard", 2)
    site.learn("shard")
    spoil(site, earlier, fingerprints, index)
    site.add("later", 3, "--new-persons")
    assert site.stored("later") == persons(3, 3)


@pytest.mark.parametrize(
    ("fingerprints", "index"),
    [
        ("deleted", "intact"),
        ("truncated", "deleted"),
        ("older", "intact"),
        ("older", "older"),
        ("older", "deleted"),
        ("older", "without hashes"),
    ],
)
def test_a_spoilt_record_of_a_replaced_dataset_holds_new_budgets_until_its_export_returns(site, fingerprints, index):
    earlier = record_of(site)
    site.add("shard", 2, first=2)
    site.learn("shard")
    site.add("shard", 1)
    spoil(site, earlier, fingerprints, index)
    site.add("later", 3, "--new-persons")
    with pytest.raises(PolicyError, match=r"does not know the persons.*`bflnode data add shard FILE --force`"):
        site.learn("later")

    counted = site.folder / "north.csv"  # by the member file
    site.command("data", "add", "shard", counted, "--force", "--confirm", "records")
    site.add("shard", 2, first=2)
    site.add("later", 3, "--new-persons")
    site.learn("later")
    assert {len(budgets) for budgets in site.budgets().values()} == {1}


@pytest.mark.parametrize("index", ["deleted", "without hashes"])
def test_intact_fingerprints_without_a_recorded_hash_hold_nothing(site, index):
    site.add("shard", 2, first=2)
    site.add("shard", 3, first=3)
    spoil(site, record_of(site), "intact", index)
    site.add("later", 2, "--new-persons")
    assert (site.stored("later"), lost(site)) == (persons(2, 2), [])


def test_a_confirmed_loss_is_void_without_its_fingerprints(site):
    site.add("shard", 2, first=2)
    for _ in range(2):
        spoil(site, record_of(site), "deleted", "intact")
        assert lost(site)
        site.add("shard", 2, "--confirm-lost", first=2)
        assert lost(site) == []
    assert site.add("later", 3, "--new-persons")["known_persons"] == 60


def test_a_crash_after_writing_fingerprints_loses_no_earlier_use(site, monkeypatch):
    def crashing(path, content, mode):
        write_durably(path, content, mode=mode)
        if path.suffix == ".fingerprints":
            raise KeyboardInterrupt

    site.add("shard", 2, first=2)
    with monkeypatch.context() as patch:
        patch.setattr("bflnode.node.privacy.datasets.used_persons.write_durably", crashing)
        with pytest.raises(KeyboardInterrupt):
            site.learn("shard")
    assert lost(site) == []

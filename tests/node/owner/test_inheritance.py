"""Restrictions follow the people, from the owner's files to the bytes that leave the node."""

import csv
import json
import random
import re
import shlex
import shutil
import tarfile
from dataclasses import replace

import numpy as np
import pytest
import tomli_w
from PIL import Image

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.samples import load_shard, save_shard
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.cli.datasets import data
from bflnode.node.config.home import Home
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.diagnosis.debug_dump import write_dump
from bflnode.node.ingest.datasets import schema_blob
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.inheritance import RULES
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import Policy, PolicyError
from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import complaint, read, run
from tests.node.privacy.sites import Site, founded

COLUMNS = ("code", "age", "pulse", "weight", "height", "ward", "note", "ill")
CENTRES = {"age": 55, "pulse": 80, "weight": 75, "height": 170}


def people(seed="north", count=80, visits=1):
    draw, rows = random.Random(seed), []
    for number in range(count):
        for _ in range(visits):
            row = {name: round(draw.gauss(centre, 10), 1) for name, centre in CENTRES.items()}
            note = "".join(draw.choices("abcdefgh", k=9))
            rows.append({"code": f"{seed}{number}", **row, "ward": draw.choice("abc"), "note": note, "ill": number % 2})
    return rows


def schema(*names, shift=0):
    columns = {name: {"centre": CENTRES.get(name, 60) + shift, "scale": 10} for name in names}
    columns |= {"ward": {"levels": ["a", "b", "c"]}} if "ward" in names else {}
    return Schema.from_document({"version": 2, "target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": columns})


class Owner:
    """A home whose first dataset is of other people, and whose policy has no bearing on the tests."""

    def __init__(self, home):
        self.home, self.folder, self.store = home, home.root.parent, DatasetStore(home)
        self.account = account_text(home.load_account())
        self.strict = ("--privacy", "required", "--requesters", self.account, "--peers", self.account)
        self.strict += ("--min-colluders", 3)

    def file(self, rows, columns=COLUMNS, name="table.csv", separator=","):
        with (self.folder / name).open("w", newline="") as file:
            writer = csv.DictWriter(file, columns, extrasaction="ignore", delimiter=separator)
            writer.writeheader()
            writer.writerows(rows)
        return self.folder / name

    def arguments(self, name, path, encoding, *options):
        (self.folder / "schema.toml").write_text(tomli_w.dumps({"schema": encoding.to_document()}))
        return ("data", "add", name, path, "--schema", self.folder / "schema.toml", *options, "--home", self.home.root)

    def add(self, *arguments):
        return read(*self.arguments(*arguments))

    def command(self, *words):
        return read(*words, "--home", self.home.root)

    def restrictions(self, name):
        policy = self.store.policy(name)
        return policy.privacy, policy.requesters, policy.peers, policy.min_colluders

    def follow(self, advice, source=(), *options, column="code"):
        for command in re.findall(r"`bflnode ([^`]*)`", advice):
            self.command(*shlex.split(command))
        for name, more in re.findall(r"`data add` command of dataset (\S+) with `([^`]*)`", advice):
            self.command("data", "add", name, source, *options, *shlex.split(more.replace("COLUMN", column)))


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    [home] = founded(tmp_path_factory.mktemp("template"), init=("--unit", "none"))
    home.shard.unlink()
    return home


@pytest.fixture
def owner(template, tmp_path):
    return Owner(Home(shutil.copytree(template.root, tmp_path / "north")))


def test_every_policy_field_has_an_inheritance_rule_that_keeps_the_restriction():
    one, two = (account_text(bytes([number]) * 32) for number in (1, 2))
    lax_and_strict = {
        "privacy": ("optional", "required"),
        "requesters": ((one, two), (two,)),
        "unit": ("", "code"),
        "exact": (True, False),
        "asks_exact": (True, False),
        "peers": ((), (one,)),
        "min_colluders": (1, 3),
        "min_cell": (5, 10),
        "max_leverage": (0.9, 0.5),
    }
    assert set(RULES) == set(Policy.model_fields) == {*lax_and_strict, "budget"}
    for name, (lax, strict) in lax_and_strict.items():
        assert (RULES[name](lax, strict), RULES[name](strict, lax)) == (strict, strict)
    assert (RULES["budget"]("", "march"), RULES["requesters"]((one,), (two,))) == (None, None)


def changed(rows, **columns):
    return [row | {name: change(row) for name, change in columns.items()} for row in rows]


SECOND_IMPORTS = {
    "more columns": (people(), COLUMNS, schema("age", "pulse", "ward", "weight")),
    "fewer columns": (people(), ("age", "pulse", "ill"), schema("age", "pulse")),
    "other columns": (people(), COLUMNS, schema("weight", "height")),
    "other centres": (people(), COLUMNS[1:], schema("age", "pulse", "ward", shift=3)),
    "reordered and added rows": (people()[::-1] + people("new"), COLUMNS[1:], schema("age", "weight")),
    "few in common": (people()[:20] + people("new"), COLUMNS[1:], schema("age", "weight")),
    "an updated column": (changed(people(), age=lambda row: row["age"] + 1), COLUMNS[1:], schema("age", "weight")),
    "renamed columns": (
        changed(people(), alter=lambda row: row["age"], puls=lambda row: row["pulse"]),
        ("alter", "puls", "ill"),
        schema("alter", "puls"),
    ),
    "float32": (
        changed(people(), age=lambda row: float(np.float32(row["age"])), pulse=lambda row: f"{row['pulse']:.4f}"),
        COLUMNS[1:],
        schema("pulse", "age"),
    ),
}


@pytest.mark.parametrize("case", SECOND_IMPORTS)
def test_a_table_of_the_same_people_inherits_every_restriction(owner, case):
    rows, columns, encoding = SECOND_IMPORTS[case]
    owner.add("first", owner.file(people()), schema("age", "pulse", "ward"), *owner.strict)
    added = owner.add("second", owner.file(rows, columns, "second.tsv", "\t"), encoding)
    assert owner.restrictions("second") == ("required", (owner.account,), (owner.account,), 3)
    assert (added["inherited"], added["warnings"]) == (
        {"first": ["privacy", "requesters", "peers", "min_colluders"]},
        [],
    )


def test_a_table_that_was_stored_without_its_values_or_a_policy_is_recognised(owner):
    """Formats 1 to 3 have only the encoded inputs, and `testnet` writes the file itself."""
    options = LoadOptions(table=TableOptions(schema=schema("age", "pulse", "ward")))
    shard = load("table", owner.file(people()), options)
    save_shard(
        owner.home.shard, replace(shard, train=replace(shard.train, exact=None), test=replace(shard.test, exact=None))
    )
    owner.command("data", "policy", "shard", *owner.strict)
    owner.add("second", owner.file(people()), schema("weight"))
    assert owner.restrictions("second") == owner.restrictions("shard")


def test_a_second_schema_keeps_the_guarantee_for_a_person_with_ten_rows(tmp_path):
    """Without the unit, the person's ten rows move the sums ten times as far as the noise was calibrated for."""
    site = Site(tmp_path)
    owner, rows, encoding = Owner(site.home), people(visits=10), schema("age", "weight")
    worst = [rows[0] | {"code": "worst", "age": 99, "weight": 120}] * 10
    owner.add(
        "first", owner.file(rows + worst), schema("age", "pulse"), "--unit", "code", "--requesters", owner.account
    )
    added = owner.add("second", owner.file(rows + worst), encoding)
    assert (added["policy"]["unit"], added["inherited"]) == ("code", {"first": ["unit", "requesters"]})

    site.change(site.publish(schema=schema_blob(encoding.to_bytes()), class_names=("no", "yes")))
    with pytest.raises(PolicyError, match="requester may not use dataset second"):
        site.register(1, "second")
    site.change(1, requester=site.home.load_account())
    assert site.register(1, "second").samples < 200, "the published count is of about 65 persons, not 650 rows"
    stored = load_shard(site.train(1, 1).path)
    assert set(stored.train.units).isdisjoint(stored.test.units)
    assert sorted(set(np.unique(np.append(stored.train.units, stored.test.units), return_counts=True)[1])) == [10]


def test_identifiers_alone_show_the_same_people_and_rows_alone_ask_for_the_unit(owner):
    owner.add("first", owner.file(people(visits=3)), schema("age", "pulse"), "--unit", "code", *owner.strict)
    later = [new | {"code": old["code"]} for old, new in zip(people(), people("later"), strict=True)]
    assert owner.add("second", owner.file(later), schema("weight"))["policy"]["unit"] == "code"
    assert owner.restrictions("second") == owner.restrictions("first")
    anonymous = owner.arguments("third", owner.file(people(visits=3), COLUMNS[1:]), schema("age", "weight"))
    assert "dataset first, which protects persons: give --unit code" in complaint(run(*anonymous), 1)
    [warning] = owner.add("third", owner.file(people(visits=3)), schema("age"), "--unit", "note")["warnings"][:1]
    assert "identifies these people by code, and dataset third by note" in warning


def test_other_people_inherit_nothing_and_a_warning_says_when_that_is_not_certain(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"), "--unit", "code", *owner.strict)
    added = owner.add("known", owner.file(people("south")), schema("age", "pulse"), "--unit", "code")
    assert (added["inherited"], added["warnings"]) == ({}, [])
    owner.command("data", "remove", "known")
    assert owner.add("apart", owner.file(people("west")), schema("age", "pulse"), "--disjoint")["warnings"] == []

    path = owner.file(people("east"), [column for column in COLUMNS if column != "code"])
    added = owner.add("unknown", path, schema("age", "pulse"))
    assert "cannot tell whether dataset unknown holds people of datasets first or known" in added["warnings"][0]
    assert owner.store.policy("unknown") == Policy()
    owner.follow(added["warnings"][0], owner.file(people("east")), "--schema", owner.folder / "schema.toml")
    assert owner.store.policy("unknown") == owner.store.policy("first")


@pytest.mark.parametrize(("answer", "colluders"), [("y", 3), ("n", 1)])
def test_at_a_terminal_the_owner_is_asked_where_the_node_cannot_tell(owner, monkeypatch, answer, colluders):
    owner.add("first", owner.file(people()), schema("age", "pulse"), *owner.strict)
    monkeypatch.setattr(data, "has_terminal", lambda: True)
    result = run(*owner.arguments("second", owner.file(people("east")), schema("age")), typed=f"{answer}\n")
    assert ("also in dataset first?" in result.stderr, "warning: cannot" in result.stderr) == (True, False)
    assert owner.store.policy("second").min_colluders == colluders


def test_a_replaced_dataset_inherits_and_loses_consent_that_was_given_for_other_people(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"), *owner.strict)
    owner.add("second", owner.file(people("east")), schema("age"), "--privacy", "optional", "--exact")
    owner.add("second", owner.file(people()), schema("age"), "--force", "--confirm", "records")
    assert owner.store.policy("second") == owner.store.policy("first")


def test_an_explicit_choice_stays_with_a_warning_also_after_a_withdrawal(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"))
    for count, options in ((40, ("--privacy", "optional")), (39, ("--force",))):
        added = owner.add("consented", owner.file(people(count=count)), schema("age", "weight"), *options)
        assert not added["policy"]["requires_privacy"]
        assert (
            "holds people of dataset first, but lacks the requirement of differential privacy" in added["warnings"][0]
        )


def test_lists_without_a_common_member_and_separate_budgets_are_refused(owner):
    path, other = owner.file(people()), account_text(bytes([1]) * 32)
    owner.add("first", path, schema("age", "pulse"), "--requesters", owner.account)
    owner.add("second", path, schema("weight", "height"), "--requesters", other)
    assert "choose them with --requesters" in complaint(run(*owner.arguments("third", path, schema("age"))), 1)
    apart = owner.arguments("third", path, schema("age", "height"), "--disjoint", "--requesters", other)
    assert "do not declare the dataset disjoint" in complaint(run(*apart), 1)
    owner.add("third", path, schema("age", "pulse", "height"), "--requesters", other)
    moved = run("data", "policy", "third", "--disjoint", "--home", owner.home.root)
    assert "do not declare the dataset disjoint" in complaint(moved, 1)


def test_rows_that_the_column_mapping_leaves_out_are_not_the_datasets_people(owner):
    path = owner.file(people(count=200))
    for name, wards, options in (("first", ["a"], ()), ("second", ["b", "c"], ("--disjoint",))):
        (mapping := owner.folder / f"{name}.toml").write_text(f"leave_out.ward = {json.dumps(wards)}")
        added = owner.add(name, path, schema("age", "pulse"), "--answers", mapping, *options)
    assert added["policy"]["budget"] == "second"


@pytest.mark.parametrize("unit", [(), ("--unit", "code")])
@pytest.mark.parametrize("is_removed", [True, False])
def test_restrictions_outlive_their_dataset_and_its_fingerprints_stay_at_home(owner, unit, is_removed):
    owner.add("first", owner.file(people()), schema("age", "pulse"), *unit, *owner.strict)
    if is_removed:
        owner.command("data", "remove", "first")
    else:
        owner.add("first", owner.file(people("east")), schema("age", "pulse"), "--force", "--confirm", "records")
    owner.add("second", owner.file(people()), schema("weight"))
    assert owner.store.policy("second") == owner.store.policy("first")

    [former] = owner.store.former("first")
    [file] = owner.home.privacy_ledger.parent.glob("former/first/*")
    write_dump(owner.home, owner.folder / "dump.tar.gz")
    with tarfile.open(owner.folder / "dump.tar.gz") as archive:
        sent = b"".join(archive.extractfile(one).read() for one in archive)
    sent += json.dumps(owner.command("data", "report")).encode()
    hashes = [former.rows[8:16], *(one.tobytes() for one in former.people)]
    forms = [form for one in hashes for form in (one, one.hex().encode(), b"%d" % int.from_bytes(one, "little"))]
    assert (file.stat().st_mode & 0o777, [form for form in forms if form in sent]) == (0o600, [])


@pytest.mark.parametrize("order", [("texts", "table"), ("table", "texts")])
def test_texts_and_a_table_from_one_file_inherit_from_each_other(owner, tmp_path, monkeypatch, order):
    encoder, path = install_tiny("bert", tmp_path, monkeypatch), owner.file(people())
    for name, options in zip(order, (owner.strict, ()), strict=True):
        if name == "table":
            owner.add(name, path, schema("age", "pulse"), *options)
        else:
            owner.command(
                "data", "add", name, path, "--encoder", encoder.name, "--text", "note", "--target", "ill", *options
            )
    assert owner.restrictions("texts") == owner.restrictions("table")


def test_images_inherit_from_their_patients_table_and_a_folder_from_the_one_around_it(owner):
    rows, scans = changed(people(count=30), path=lambda row: f"{row['note']}.png"), owner.folder / "scans"
    scans.mkdir()
    for row, pixels in zip(rows, np.random.default_rng(0).integers(0, 256, (30, 8, 8), np.uint8), strict=True):
        Image.fromarray(pixels).save(scans / row["path"])
    owner.add("first", owner.file(rows), schema("age", "pulse"), "--unit", "code", *owner.strict)
    labels = owner.file(rows, ("path", "code", "ill"))
    owner.command("data", "add", "scans", scans, "--labels", labels, "--target", "ill")
    assert owner.store.policy("scans") == owner.store.policy("first")

    (inner := owner.folder / "volumes" / "march").mkdir(parents=True)
    added = owner.command("data", "add", "all", f"folder:{inner.parent}", "--min-colluders", 5)
    assert "cannot tell whether dataset all holds people of datasets first or scans" in added["warnings"][0]
    assert owner.command("data", "add", "march", f"folder:{inner}")["inherited"] == {"all": ["min_colluders"]}


def test_report_and_doctor_find_a_weaker_dataset_of_an_earlier_version_and_their_advice_works(owner):
    path = owner.file(people(visits=3))
    owner.add("first", path, schema("age", "pulse"), "--unit", "code", *owner.strict)
    owner.add("other", owner.file(people("east"), name="east.csv"), schema("age", "pulse", "weight"))
    options = LoadOptions(table=TableOptions(schema=schema("age", "pulse", "weight")))
    owner.store.save("second", load("table", path, options), Policy())  # as `data add` of 0.3.0 did

    [finding], [fault] = owner.command("data", "report")["report"]["findings"], data_faults(owner.home)
    assert (finding["kind"], finding["dataset"], fault.text) == ("weaker-policy", "second", finding["text"])
    assert finding["text"] == (
        "dataset second holds people of dataset first, but lacks the requirement of differential privacy, a limit on "
        "requesters, the privacy unit code, a limit on peers, the collusion threshold 3"
    )
    assert "holds people of" in run("data", "report", "--home", owner.home.root).stdout
    owner.follow(finding["advice"], path, "--schema", owner.folder / "schema.toml")
    assert data_faults(owner.home) == []


@pytest.mark.parametrize("unit", [("--unit", "code"), ()])
def test_a_used_dataset_without_the_privacy_unit_is_reported_to_bound_only_rows(owner, unit):
    path, encoding = owner.file(people()), schema("age", "pulse", "weight")
    owner.add("first", path, encoding, *unit, *owner.strict)
    owner.store.save("second", load("table", path, LoadOptions(table=TableOptions(schema=encoding))), Policy())
    with owner.store.ledger.locked():
        owner.store.ledger.append(LedgerEntry(event=Event.MODEL, task="ab" * 32, dataset="second", cost=0.1))

    [finding] = owner.command("data", "report")["report"]["findings"]

    assert "it was used by task abababababab" in finding["text"]
    assert ("epsilon bounds one row, and not a person" in finding["text"]) == bool(unit)


def test_a_stricter_policy_names_the_datasets_of_the_same_people_that_lack_it(owner):
    for name in ("first", "second"):
        owner.add(name, owner.file(people()), schema("age", "pulse"))
    [warning] = owner.command("data", "policy", "first", "--min-colluders", 2)["warnings"]
    assert warning.endswith("run `bflnode data policy second --min-colluders 2`")


def test_an_array_of_a_tables_numbers_inherits(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"), *owner.strict)
    rows = np.array([[[row["weight"], row["pulse"], row["age"]]] for row in people()])
    np.savez(owner.folder / "rows.npz", x=rows, y=np.arange(80) % 2)
    owner.command("data", "add", "second", owner.folder / "rows.npz")
    assert owner.restrictions("second") == owner.restrictions("first")


def test_stored_tables_without_a_common_column_are_reported_if_they_have_equally_many_rows(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"), "--unit", "code")
    store_dataset(
        owner.store,
        GateContext(),
        "second",
        load("table", owner.file(people()), LoadOptions(table=TableOptions(schema=schema("weight")))),
    )
    [fault] = data_faults(owner.home)
    assert fault.text.endswith("as dataset first and may hold the same people, but lacks the privacy unit code")


def test_advice_names_the_other_datasets_unit_only_if_the_source_has_that_column(owner):
    owner.add("first", owner.file(people()), schema("age", "pulse"), "--unit", "code")
    path = owner.file(people("east"), COLUMNS[1:])
    [warning] = owner.add("second", path, schema("age", "pulse"))["warnings"]
    assert "`--force --unit COLUMN`, where COLUMN identifies the person" in warning
    owner.follow(warning, path, "--schema", owner.folder / "schema.toml", column="note")
    assert load_shard(owner.store.path("second")).unit == "note"


@pytest.mark.parametrize("unit", [(), ("--unit", "code")])
@pytest.mark.slow
def test_a_withdrawal_names_the_datasets_that_still_hold_the_person_until_they_are_replaced(owner, unit):
    rows, encoding = people(visits=2), schema("age", "pulse")
    owner.add("columns", owner.file(rows), schema("weight", "height"))
    for name, held in (("visits", rows), ("copy", rows), ("part", rows[:60]), ("without", rows[60:])):
        owner.add(name, owner.file(held), encoding, *unit)

    def withdraw(name, kept):
        warnings = owner.add(name, owner.file(kept), encoding, "--force")["warnings"]
        return [text for text in warnings if "removed from" in text]

    assert withdraw("visits", rows[::-1]) == []
    certain, possible = withdraw("visits", rows[2:])
    assert "removed from dataset visits are still in datasets copy and part, where tasks can use them" in certain
    assert possible.startswith(
        "cannot tell whether people who were removed from dataset visits are still in dataset col"
    )
    owner.follow(possible)
    certain = withdraw("part", rows[2:60])[0]
    assert certain.endswith("`data add` command with `--force`, or run `bflnode data remove copy`")
    assert not any("tasks can use them" in text for text in withdraw("copy", rows[2:]))


def test_a_withdrawal_of_images_names_their_copy(owner):
    images, path = np.random.default_rng(0).integers(0, 256, (40, 8, 8), np.uint8), owner.folder / "images.npz"
    found = []
    for name, count in (("scans", 40), ("copy", 40), ("scans", 39), ("copy", 39)):
        np.savez(path, x=images[:count], y=np.arange(count) % 2)
        found.append(owner.command("data", "add", name, path, "--force")["warnings"])
    assert [len(warnings) for warnings in found] == [0, 0, 1, 0]
    assert "are still in dataset copy, where tasks can use them" in found[2][0]


@pytest.mark.parametrize("columns", [("age", "pulse"), ("weight", "height")])
def test_a_stricter_dataset_names_the_weaker_one_of_the_same_people_and_the_advice_works(owner, columns):
    path = owner.file(people(visits=3))
    owner.add("lax", path, schema(*columns))
    [warning] = owner.add("strict", path, schema("age", "pulse"), "--unit", "code", *owner.strict)["warnings"]
    assert warning.startswith("dataset lax holds people of dataset strict, but lacks the requirement of differential")
    owner.arguments("lax", path, schema(*columns))
    owner.follow(warning, path, "--schema", owner.folder / "schema.toml")
    assert owner.store.policy("lax") == owner.store.policy("strict")


def test_datasets_that_cannot_be_compared_share_one_warning_in_either_direction(owner):
    encoding = schema("age", "pulse")
    owner.add("a", owner.file(people("a")), encoding, "--min-colluders", 2)
    owner.add("b", owner.file(people("b")), encoding, "--min-colluders", 3, "--privacy", "required")
    [warning] = owner.add("c", owner.file(people("c")), encoding)["warnings"]
    assert warning.startswith("cannot tell whether dataset c holds people of datasets a or b, which together have")
    assert warning.endswith("run `bflnode data policy c --privacy required --min-colluders 3`")
    [warning] = owner.add("d", owner.file(people("d")), encoding, *owner.strict)["warnings"]
    assert re.findall(r"If dataset (\w) does", warning) == ["a", "b", "c"]
    owner.follow(warning)
    assert {owner.restrictions(name) for name in "abc"} == {owner.restrictions("d")}


def test_printed_findings_have_their_name_and_the_home_but_json_and_signed_reports_have_no_home(owner):
    for name in ("first", "second"):
        owner.add(name, owner.file(people()), schema("age", "pulse"))
    home, file = ("--home", owner.home.root), owner.folder / "report.json"
    plain = "`bflnode data policy second --min-colluders 2`"
    completed = f"{plain[:-1]} --home {owner.home.root}`"
    tighten = ("data", "policy", "first", "--min-colluders", 2, *home)
    assert (completed in run(*tighten).stderr, "--home" in run(*tighten, "--json").output) == (True, False)
    for command in (("data", "report", "-o", file), ("doctor",)):
        shown = run(*command, *home).stdout
        assert ("weaker-policy: dataset second holds" in shown, completed in shown) == (True, True)
    for text in (file.read_text(), run("data", "report", "--verify", file, *home).stdout):
        assert (plain in text, "--home" in text) == (True, False)

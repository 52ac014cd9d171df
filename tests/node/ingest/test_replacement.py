"""A dataset keeps its column mapping when it is replaced, and says what else changes."""

import os
import re
import shlex
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import concatenated, load_shard, save_shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.shared_mapping import shared_mapping
from bflnode.node.config.home import Home
from tests.fl.encoders.tiny import install_tiny
from tests.fl.images.test_folder import picture, write_tree
from tests.node.command_line import complaint, read, run

pytestmark = pytest.mark.slow

DICTIONARY = """
[schema]
version = 2
[schema.columns]
age = { centre = 60, scale = 20 }
smoker = { levels = [1, 2] }
ill = { levels = ["no", "yes"] }
"""

NETWORK = 'name = "clinics"\nfounders = ["north"]\nschema = "dictionary.toml"\noutcome = "ill"\n'

SWAP = 'value.smoker.1 = "2"\nvalue.smoker.2 = "1"\n'

CONSENT = 'leave_out.consent = ["no"]\n'

APPLIED = "the stored column mapping of dataset shard was applied (value.smoker)"


def export(name, rows=120, age="age"):
    """A third of the people have the code 1, and a tenth gave no consent."""
    lines = [f"patient,{age},smoker,ill,consent"]
    for row in range(rows):
        answers = ("no", "yes")[row % 2], "yes" if row % 10 else "no"
        lines.append(f"P{row},{30 + row * 7 % 61 + row / 1000},{2 if row % 3 else 1},{','.join(answers)}")
    write(name, "\n".join(lines) + "\n")
    return name


def write(name, text):
    Path(name).write_text(text)


@pytest.fixture
def found(tmp_path, monkeypatch):
    """Makes the default home, with June's table and this mapping."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))
    write("dictionary.toml", DICTIONARY)

    def make(mapping=SWAP):
        write("june.toml", mapping)
        data = ("--data", export("june.csv", 90), "--unit", "patient")
        read("found", "--name", "north", "--schema", "dictionary.toml", *data, "--yes")
        return Home(tmp_path / "home")

    return make


def add(*words, name="shard"):
    return ("data", "add", name, *words, "--force")


def stored(home):
    """The number of rows, and of those with the level 1 of `smoker`."""
    shard = load_shard(home.shard)
    exact = concatenated([shard.train, shard.test]).exact
    return len(exact), int(np.sum(exact[:, 1] == 0))


def follow(message):
    """Run the first command that a message advises about the stored mapping."""
    command = next(part for part in message.split("`") if part.startswith("bflnode data mapping"))
    assert run(*shlex.split(command)[1:]).exit_code == 0


def test_the_second_and_third_import_apply_the_stored_mapping(found):
    home = found()
    assert stored(home) == (90, 60)
    for name, rows in (("december.csv", 120), ("march.csv", 150)):
        assert read(*add(export(name, rows)))["warnings"] == [APPLIED]
        assert stored(home) == (rows, rows * 2 // 3)
    assert load_shard(home.shard).unit == "patient"
    assert run("data", "mapping", "shard").stdout == SWAP


def test_another_mapping_replaces_the_stored_one_with_a_warning(found):
    home = found("missing.age = [999]\n")
    [warning] = read(*add(export("december.csv"), "--answers", os.devnull))["warnings"]
    assert "had missing.age, and this one does not" in warning
    assert read(*add("december.csv"))["warnings"] == []
    assert read(*add("december.csv", "--answers", "june.toml"))["warnings"] == []
    write("december.toml", 'decimal = "."\n')
    assert read(*add("december.csv"))["warnings"] == [warning]
    assert stored(home) == (120, 40)


def test_a_dropped_swap_stops_the_import(found):
    home = found()
    write("december.toml", "")
    message = complaint(run(*add(export("december.csv"))), 1)
    assert "smoker would change for 90 of 90 known persons, such as from '1' to '2'" in message
    assert stored(home) == (90, 60)

    read(*add("december.csv", "--confirm", "values:smoker"))

    assert stored(home) == (120, 40)


def reversed_export():
    rows = Path(export("december.csv")).read_text()
    write("december.csv", rows.replace(",1,", ",0,").replace(",2,", ",1,").replace(",0,", ",2,"))
    return "december.csv"


def test_a_reversal_stops_a_new_budget_and_a_copy_of_another_dataset(found):
    home = found("")
    assert "smoker would change for 90" in complaint(run(*add(reversed_export(), "--new-persons", name="next")), 1)
    read("data", "add", "copy", "december.csv", "--schema", "dictionary.toml")
    assert "--confirm values:smoker" in complaint(run(*add("dataset:copy")), 1)
    assert stored(home) == (90, 30)

    read(*add("dataset:copy", "--confirm", "values:smoker"))

    assert stored(home) == (120, 80)


def test_changed_columns_are_refused_and_the_advice_keeps_the_other_entries(found):
    home = found()
    follow(complaint(run(*add(export("december.csv", age="Alter"))), 1))
    assert stored(home) == (90, 60)
    read("data", "check", "december.csv", "--schema", "dictionary.toml", "--accept")
    assert read(*add("december.csv"))["warnings"] == []
    assert stored(home) == (120, 80)
    assert "Alter" in complaint(run(*add(export("march.csv"))), 1)


@pytest.mark.parametrize(
    ("line", "unit"),
    [('missing.age = ["55"]', "patient"), ('value.age.55 = ""', "patient"), ("missing.age = [55]", "none")],
)
def test_a_lost_missing_value_code_stops_the_import(found, line, unit):
    found("")
    others = Path(export("coded.csv")).read_text().replace("P", "Q").replace(".", ".5")
    write("coded.csv", re.sub(r"(?m)^(Q\d?[12]0),[\d.]+", r"\1,55", others))
    write("first.toml", line)
    read(*add("coded.csv", "--schema", "dictionary.toml", "--answers", "first.toml", "--unit", unit, name="coded"))

    message = complaint(run(*add("coded.csv", "--answers", os.devnull, name="coded")), 1)

    assert "earlier missing value codes would be real values of age in 3 rows" in message
    for equivalent in ('missing.age = ["55"]', 'value.age.55 = ""'):
        write("moved.toml", equivalent)
        read(*add("coded.csv", "--answers", "moved.toml", name="coded"))
    read(*add("coded.csv", "--answers", os.devnull, "--confirm", "values:age", name="coded"))


def test_a_filter_that_names_nobody_holds_after_a_withdrawal_and_goes_with_the_dataset(found):
    home = found()
    write("other.csv", Path(export("other.csv", 90)).read_text().replace(",no\n", ",unsigned\n"))
    write("filter.toml", 'leave_out.consent = ["unsigned", "withdrawn", ""]\n')
    read(*add("other.csv", "--schema", "dictionary.toml", "--answers", "filter.toml", name="other"))
    assert "leave_out" not in run("data", "withdraw", "P1", "--yes").output
    write("later.csv", Path(export("later.csv")).read_text().replace(",no\n", ",unsigned\n"))

    read(*add("later.csv", name="other"))

    shard = load_shard(home.data_sets / "other.npz")
    assert len(shard.train) + len(shard.test) == 107
    assert "unsigned" not in shared_mapping(shard, Schema.from_bytes(shard.schema))[0]
    read("data", "remove", "other")
    assert not [file for file in home.root.rglob("*") if file.is_file() and b"unsigned" in file.read_bytes()]


@pytest.mark.parametrize("rule", ['consent = ["no", "asked by Dr Lee"]', 'patient = ["1"]', 'age = ["37.001"]'])
def test_a_filter_that_may_name_somebody_is_not_stored(found, rule):
    name = rule.split()[0]
    assert load_shard(found(f"leave_out.{rule}\n").shard).answers == f"leave_out = {{ {name} = [] }}\n".encode()


def test_a_filter_of_single_visits_needs_no_option(found):
    home = found("")
    write("visits.toml", CONSENT)
    for name, rows in (("visits.csv", 150), ("later.csv", 180)):
        write(name, re.sub(r"(?m)^P(\d*)\d,", r"V\1,", Path(export(name, rows)).read_text()))
        read(*add(name, "--schema", "dictionary.toml", "--unit", "patient", name="visits"))
    assert load_shard(home.data_sets / "visits.npz").filtered == 18


def test_a_consent_filter_without_its_values_is_refused_until_they_are_filled_in(found, tmp_path):
    home = found(SWAP + 'leave_out.consent = ["no", "asked by Dr Lee"]\n')
    message = complaint(run(*add(export("december.csv"))), 1)
    assert "the values of leave_out.consent are not stored" in message
    follow(message)
    assert "not valid TOML" in complaint(run(*add("december.csv")), 1)
    write("december.toml", (tmp_path / "december.toml").read_text().replace("FILL IN THE VALUES", '"no"'))
    assert read(*add("december.csv"))["warnings"] == []
    assert stored(home) == (108, 72)


def test_a_whole_stored_mapping_of_an_older_release_keeps_its_consent_filter(found):
    home = found(SWAP + CONSENT)
    save_shard(home.shard, replace(load_shard(home.shard), answers=(SWAP + CONSENT).encode()))
    read(*add(export("december.csv")))
    assert stored(home) == (108, 72)


def test_a_value_that_only_withdrawn_people_have_stops_no_later_export(found):
    def with_pipes(name, rows, people):
        write(name, re.sub(rf"(?m)^(P{people},[\d.]+),\d", r"\1,pipe", Path(export(name, rows)).read_text()))
        return name

    home = found("")
    write("pipes.toml", 'value.smoker.pipe = "1"')
    read(*add(with_pipes("pipes.csv", 90, "[1-6]")))
    read("data", "withdraw", *(f"P{number}" for number in range(1, 7)), "--yes")

    assert "pipe" in complaint(run(*add(with_pipes("july.csv", 120, "[1-7]"))), 1)
    assert read(*add(with_pipes("july.csv", 120, "[1-6]")))["withdrawn_rows"] == 6
    assert b"pipe" not in load_shard(home.shard).answers


def test_the_mapping_and_a_withdrawal_both_hold_in_a_later_export(found):
    home = found()
    read("data", "withdraw", "P1", "--yes")
    answer = read(*add(export("december.csv")))
    assert (answer["withdrawn_rows"], APPLIED in answer["warnings"], stored(home)) == (1, True, (119, 79))


def test_a_column_that_the_stored_mapping_hides_is_reported(found, caplog):
    found('column.age = ""\n')
    read(*add(export("december.csv")))
    assert "age is in the file, but counts as missing" in caplog.text


@pytest.mark.usefixtures("found")
def test_a_founder_who_repeats_init_keeps_the_mapping_and_the_unit(tmp_path):
    write("network.toml", NETWORK)
    write("june.toml", SWAP)
    init = ("init", "--network", "network.toml", "--name", "north", "--data")
    read(*init, export("june.csv", 90), "--unit", "patient")
    assert APPLIED in run(*init, export("december.csv")).stderr
    home = Home(tmp_path / "home")
    assert (stored(home), load_shard(home.shard).unit) == ((120, 80), "patient")
    follow(complaint(run(*init, export("march.csv", age="Alter")), 1))
    assert (tmp_path / "march.toml").read_text() == SWAP
    assert "--confirm values:smoker`" in complaint(run(*init, "december.csv", "--answers", os.devnull), 1)
    read(*init, "december.csv", "--answers", os.devnull, "--confirm", "values:smoker")
    read(*init, "december.csv", "--answers", "june.toml", "--confirm", "values:smoker")
    write("december.toml", SWAP + 'unit = "consent"\n')
    assert "keeps its privacy unit patient" in run(*init, "december.csv").stderr


def test_a_mapping_with_another_unit_is_reported_and_the_advice_changes_the_unit(found):
    home = found()
    lines = Path(export("december.csv")).read_text().splitlines()
    write("december.csv", "\n".join([f"case,{lines[0]}", *(f"C{row},{line}" for row, line in enumerate(lines[1:]))]))
    write("december.toml", SWAP + 'unit = "Patient"\n')
    assert read(*add("december.csv"))["warnings"] == []
    write("december.toml", SWAP + 'unit = "case"\n')
    advice = "keeps its privacy unit patient, although the column mapping has the unit case: to change it, repeat the "
    advice += "command with --unit case"
    assert read(*add("december.csv"))["warnings"] == [f"dataset shard {advice}"]
    assert load_shard(home.shard).unit == "patient"
    write("december.csv", Path(export("december.csv")).read_text().replace("patient", "case"))
    assert advice in complaint(run(*add("december.csv")), 1)
    assert advice not in str(read(*add("december.csv", "--unit", "case")))
    assert load_shard(home.shard).unit == "case"


def test_a_change_of_an_unnamed_schema_is_reported(found):
    found()
    read("data", "schema", "june.csv", "--outcome", "ill", "--columns", "age,smoker", "-o", "one.toml")
    read(*add("june.csv", "--schema", "one.toml", name="own"))
    assert any("to keep its earlier schema" in one for one in read(*add("june.csv", name="own"))["warnings"])


def test_images_keep_the_mapping_of_their_labels_table(found, tmp_path):
    found()
    write_tree(tmp_path / "scans", {f"{number}.png": picture(number) for number in range(20)})
    for name in ("june", "december", "march"):
        write(f"{name}-labels.csv", "image,label\n" + "".join(f"{number}.png,{number % 2}\n" for number in range(20)))
    write("june-labels.toml", 'value.label.0 = "sound"\nvalue.label.1 = "crack"\n')
    for name in ("june", "december", "march"):
        answer = read(*add("scans", "--labels", f"{name}-labels.csv", name="scans"))
        assert answer["class_names"] == ["crack", "sound"]
    assert answer["warnings"][0] == "the stored column mapping of dataset scans was applied (value.label)"
    write(
        "kept-labels.csv", "image,label,ok\n" + "".join(f"{one}.png,{one % 2},{'ny'[one > 0]}\n" for one in range(20))
    )
    write("later-labels.csv", Path("kept-labels.csv").read_text())
    write("kept-labels.toml", 'leave_out.ok = ["n"]\n')
    for name in ("kept", "later"):
        read(*add("scans", "--labels", f"{name}-labels.csv", "--outcome", "label", name="filtered"))
        shard = load_shard(Home(tmp_path / "home").data_sets / "filtered.npz")
        assert len(shard.train) + len(shard.test) == 19
    write("june-labels.toml", Path("june-labels.toml").read_text() + 'leave_out.image = ["3.png"]\n')
    read(*add("scans", "--labels", "june-labels.csv", name="scans"))
    follow(complaint(run(*add("scans", "--labels", "march-labels.csv", name="scans")), 1))
    assert (tmp_path / "march-labels.toml").read_text().endswith("leave_out.image = [FILL IN THE VALUES]\n")


def test_a_lost_class_order_is_reported(found, tmp_path):
    found()
    write_tree(tmp_path / "pets", {f"{('cat', 'dog')[one % 2]}/{one}.png": picture(one) for one in range(20)})
    read(*add("pets", "--classes", "dog,cat", name="pets"))
    assert read(*add("pets", name="pets"))["warnings"][0].startswith("the classes were dog, cat, and are now cat, dog")
    assert "the classes were" not in run(*add("pets", "--classes", "dog,cat", name="pets")).stderr


def in_encoding(name, encoding):
    """The 90 rows of June, with an umlaut in each identifier."""
    Path(name).write_text(Path(export(name, 90)).read_text().replace("\nP", "\nMÜ"), encoding)
    return name


@pytest.fixture
def from_code_page(found):
    home = found('encoding = "cp1252"\n' + SWAP)
    read(*add(in_encoding("june.csv", "cp1252"), "--confirm", "records"))
    return home


def test_withdrawn_people_stay_out_of_later_exports_in_any_encoding(from_code_page):
    read("data", "withdraw", "MÜ1", "MÜ2", "MÜ4", "--yes")
    read(*add(in_encoding("june.csv", "utf-8-sig")))  # its mapping file still names cp1252
    assert stored(from_code_page) == (87, 57)

    message = complaint(run(*add(in_encoding("march.csv", "cp1252"))), 1)
    assert "is not text in UTF-8 (see line 2): save it as UTF-8" in message
    follow(message)
    read(*add(in_encoding("march.csv", "utf-8")))
    assert stored(from_code_page) == (87, 57)

    write("march.toml", Path("march.toml").read_text() + 'encoding = "cp1252"\n')
    read(*add(in_encoding("march.csv", "cp1252")))
    assert stored(from_code_page) == (87, 57)

    assert read(*add(in_encoding("december.csv", "utf-8")))["warnings"][0] == APPLIED
    assert stored(from_code_page) == (87, 57)


def test_a_stale_encoding_stops_the_import_that_would_undo_a_withdrawal(from_code_page):
    read("data", "withdraw", "MÜ1", "--yes")
    write("june.csv", Path("june.csv").read_text("cp1252").replace("\nMÜ1,37", "\nMÜ1,38"))  # also another record
    assert "--confirm withdrawals --confirm records`" in complaint(run(*add("june.csv")), 1)
    assert "may return" in complaint(run(*add("june.csv", "--confirm", "records")), 1)
    assert "may return" in complaint(run(*add("june.csv", "--schema", "dictionary.toml", name="other")), 1)
    read("data", "remove", "shard")
    assert "may return" in complaint(run(*add("june.csv")), 1)

    write("june.toml", SWAP)

    assert read(*add("june.csv"))["withdrawn_rows"] == 1


def test_a_few_changed_identifiers_stop_the_import_only_while_a_withdrawn_person_is_not_found(found):
    found("")
    read("data", "withdraw", "P1", "--yes")
    rows = Path("june.csv").read_text().replace("\nP2,", "\nQ2,")
    write("next.csv", rows.replace("\nP1,37", "\nQ1,38"))
    assert "--confirm withdrawals`" in complaint(run(*add("next.csv")), 1)
    write("next.csv", rows)
    assert read(*add("next.csv"))["withdrawn_rows"] == 1


@pytest.mark.parametrize("way", ["replaced", "removed", "removed without a record", "damaged", "other name"])
def test_an_import_that_loses_the_consent_filter_stops_until_that_is_confirmed(found, way):
    home, name = found(CONSENT), "other" if way == "other name" else "shard"
    if way == "removed without a record":  # as in a home of an earlier version
        home.filters_file.unlink()
    if way.startswith("removed"):
        read("data", "remove", "shard")
    if way == "damaged":
        home.shard.write_bytes(b"")
    write("december.toml", "")
    again = add(export("december.csv"), "--schema", "dictionary.toml", name=name)

    message = complaint(run(*again, "--confirm", "values:consent", "--confirm", "records"), 1)

    assert "dataset shard left out rows by consent, and this import would keep them" in message
    assert run(*shlex.split(message.split("`")[-2])[1:]).exit_code == 0
    assert read(*again)["train"]


def test_images_stop_when_their_labels_change_or_a_class_or_many_files_are_lost(found, tmp_path):
    found()

    def scans(labels, *options):
        write("labels.csv", "image,label\n" + "".join(f"{row}.png,{label}\n" for row, label in enumerate(labels)))
        return add("scans", "--labels", "labels.csv", *options, name="scans")

    write_tree(tmp_path / "scans", {f"{number}.png": picture(number) for number in range(60)})
    read(*scans("ab" * 20 + "cc"))
    read(*scans("ba" + "ab" * 19 + "ccaabb"))
    message = complaint(run(*scans("ab" + "ba" * 19 + "ccaabb")), 1)
    assert "label would change for 40 of 46 known samples, such as from 'a' to 'b'" in message
    assert complaint(run(*scans("ba" + "ab" * 19)), 1).endswith("--force --confirm class:c`\n")
    assert "16 of its 46 records would be lost" in complaint(run(*scans("ba" + "ab" * 14, "--confirm", "class:c")), 1)
    assert read(*scans("ba" + "ab" * 19, "--confirm", "class:c", "--confirm", "records"))["warnings"][-1] == (
        "--confirm records has no effect: the import makes no such change"
    )

    for name, classes in (("may", ("cat", "dog")), ("june", ("dog", "cat"))):
        write_tree(tmp_path / name, {f"{classes[one % 2]}/{one}.png": picture(one) for one in range(20)})
    read(*add("may", name="pets"))
    assert "--confirm values:label" in complaint(run(*add("june", name="pets")), 1)


def test_identifiers_on_standard_input_are_decoded_like_a_file(from_code_page):
    withdraw = ("data", "withdraw", "--file", "-", "--yes")
    message = complaint(run(*withdraw, typed="MÜ1\n".encode("cp1252")), 1)
    assert "standard input is not text in UTF-8 (see line 1): save it again" in message
    assert run(*withdraw, typed="MÜ1\r\nMÜ2\r\n".encode("utf-16")).exit_code == 0
    assert stored(from_code_page) == (88, 58)


@pytest.mark.parametrize("way", ["new rows", "more refusals", "recoded", "slipped", "new word", "one new word"])
def test_an_import_stops_if_people_without_consent_would_pass_the_filter(found, way):
    found(CONSENT)
    write("december.toml", CONSENT)
    read(*add(export("december.csv", 400), "--answers", "december.toml"))
    header, *rows = Path(export("march.csv", 500)).read_text().splitlines()
    starts, answers = map(list, zip(*(row.rsplit(",", 1) for row in rows), strict=True))
    answers = {
        "new rows": answers,
        "more refusals": ["no" if row % 20 == 1 else answer for row, answer in enumerate(answers)],
        "recoded": [answer.replace("no", "declined") for answer in answers],
        "slipped": answers[-1:] + answers[:-1],
        "new word": [*answers[:480], *["Declined"] * 20],
        "one new word": [*answers[:-1], "Declined"],
    }[way]
    write("march.csv", "\n".join([header, *map(",".join, zip(starts, answers, strict=True))]) + "\n")
    command = add("march.csv", "--answers", "december.toml")
    if way.endswith("word"):
        assert "an unexpected value of consent, such as 'declined', would be kept" in complaint(run(*command), 1)
        write("december.toml", CONSENT.replace('"no"', '"no", "Declined"'))
    if way in ("recoded", "slipped"):
        expected = "such as 'declined'" if way == "recoded" else "of the 40 rows that were left out no longer match"
        assert expected in complaint(run(*command), 1)
        command += ("--confirm", "filter:consent", "--confirm", "records")
    read(*command)


def consent_export(kind, answers):
    """The options that import a row for each answer."""
    header, cells, options = {
        "table": ("patient,age,smoker,ill", "P{0},{1},1,no", ("--schema", "dictionary.toml", "--unit", "patient")),
        "images": ("image,label", "{0}.png,{2}", ("--labels", "people.csv", "--outcome", "label")),
        "texts": ("note,label", "note {0},{2}", ("--text", "note", "--outcome", "label", "--encoder", "tiny/bert")),
    }[kind]
    rows = (f"{cells.format(row, 30 + row / 7, 'ab'[row % 2])},{answer}\n" for row, answer in enumerate(answers))
    write("people.csv", f"{header},consent\n{''.join(rows)}")
    write("people.toml", CONSENT)
    if kind == "images":
        write_tree(Path("scans"), {f"{row}.png": picture(row) for row in range(len(answers))})
    return add("scans" if kind == "images" else "people.csv", *options, name="people")


@pytest.mark.parametrize("earlier", ["stored", "withdrawal", "removed", "version 0.13.0"])
@pytest.mark.parametrize("kind", ["table", "images", "texts"])
def test_a_recoded_or_slipped_consent_column_stops_every_kind_of_import(found, monkeypatch, tmp_path, kind, earlier):
    install_tiny("bert", tmp_path, monkeypatch)
    path = found("").data_sets / "people.npz"
    answers = [("signed", "verbal")[row % 3 == 0] if row % 13 else "no" for row in range(250)]
    read(*consent_export(kind, answers[:200]))
    if earlier == "withdrawal":
        read("data", "withdraw", "P1", "--yes")
    if earlier == "removed":
        read("data", "remove", "people")
    if earlier == "version 0.13.0":
        save_shard(path, replace(load_shard(path), filtered=0, kept_values=b""))
    wrong = [["unsigned" if one == "no" else "signed" for one in answers], [*answers[:-1], "Declined"]]
    wrong += [] if earlier == "removed" else [answers[-1:] + answers[:-1]]

    for changed in wrong:
        assert "--confirm filter:consent" in complaint(run(*consent_export(kind, changed)), 1)
    read(*consent_export(kind, answers))


def test_a_kept_value_is_stored_only_while_five_persons_are_known_to_have_it(found):
    path = found("").data_sets / "people.npz"
    command = consent_export("table", ["by Dr Lee"] * 12 + ["by proxy"] * 5 + ["yes"] * 60)
    write("people.csv", re.sub(r"(?m)^P\d+(,.*Lee)$", r"Q0\1", Path("people.csv").read_text()))
    read(*command)
    assert [text in path.read_bytes() for text in (b"dr lee", b"by proxy")] == [False, True]

    read("data", "withdraw", "P12", "--yes")

    assert b"by proxy" not in path.read_bytes()
    read(*command)
    assert b"by proxy" not in path.read_bytes()


def test_more_rows_of_a_rare_kept_value_need_no_option(found):
    found("")
    for rare in (2, 3, 6):
        read(*consent_export("table", ["yes"] * 60 + ["verbal"] * rare))
    assert "unexpected value" in complaint(run(*consent_export("table", ["yes"] * 60 + ["verbal"] * 6 + ["?!"])), 1)


def test_equal_rows_of_different_persons_are_no_sign_of_new_identifiers(found):
    def coarse(name, persons):
        rows = (f"P{row},{40 + row % 20},{1 + row % 2},{('no', 'yes')[row % 3 == 0]}\n" for row in persons)
        write(name, "patient,age,smoker,ill\n" + "".join(rows))
        return name

    found("")
    write("none.toml", "")
    read("data", "remove", "shard")
    read(
        *add(
            coarse("december.csv", range(300)),
            "--schema",
            "dictionary.toml",
            "--unit",
            "patient",
            "--answers",
            "none.toml",
        )
    )
    read("data", "withdraw", "P1", "--yes")
    assert read(*add(coarse("march.csv", range(8, 400))))["changes"]["gone"] == 7


def imported(name, age_of, mapping, unit="patient"):
    rows = (f"Q{row},{age_of(row)},{2 if row % 3 else 1},{('no', 'yes')[row % 2]}" for row in range(150))
    Path(f"{name}.csv").write_text("\n".join(("patient,age,smoker,ill", *rows)))
    Path(f"{name}.toml").write_text(mapping)
    return add(f"{name}.csv", "--schema", "dictionary.toml", "--unit", unit, name="coded")


def years(row):
    return 3 + row * 7 % 88


def test_a_new_missing_value_code_stops_the_import_but_filled_values_do_not(found):
    found("")
    read(*imported("first", lambda row: years(row) if row % 10 else -9, "missing.age = [-9]"))

    recoded = run(*imported("second", lambda row: years(row) if row % 10 else 0, "missing.age = [-9]"))
    assert "would be real values of age in 15 rows" in complaint(recoded, 1)
    read(*imported("second", lambda row: years(row) if row % 10 else 0, "missing.age = [0]"))
    read(*imported("filled", years, "missing.age = [0]"))


def test_a_rounded_conversion_factor_changes_no_known_value(found):
    found("")
    read(*imported("months", lambda row: 12 * years(row), "factor.age = 0.083333"))
    read(*imported("years", years, "factor.age = 1"))
    assert "--confirm values:age" in complaint(run(*imported("scaled", years, "factor.age = 1.01")), 1)


def test_a_rounded_conversion_factor_loses_no_record_without_identifiers(found):
    found("")
    read(*imported("months", lambda row: 12 * years(row), "factor.age = 0.083333", "none"))
    read(*imported("years", years, "factor.age = 1", "none"))
    assert "--confirm records" in complaint(run(*imported("scaled", years, "factor.age = 1.01", "none")), 1)

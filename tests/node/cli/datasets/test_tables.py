"""From a site's file to data that training takes, as its person types it."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.ingest.datasets import schema_blob
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

ROWS = 60


def write_site(file: Path, *, chol_unit: float = 1.0, name: str = "chol") -> Path:
    """A hospital's file: age, cholesterol, sex and whether somebody is ill."""
    file.parent.mkdir(exist_ok=True)
    generator = np.random.default_rng(len(str(file)))
    lines = [
        f"{55 + 10 * generator.standard_normal():.0f},{(240 + 50 * generator.standard_normal()) / chol_unit:.1f},"
        f"{'male' if number % 3 else 'female'},{'yes' if number % 2 else 'no'}"
        for number in range(ROWS)
    ]
    file.write_text("\n".join([f"age,{name},sex,ill", *lines, "50,,male,"]) + "\n")
    return file


@pytest.fixture
def schema(tmp_path: Path) -> Path:
    """What one hospital drafts, and its person completes."""
    file = tmp_path / "schema.toml"
    read("data", "schema", write_site(tmp_path / "north.csv"), "--target", "ill", "-o", file)
    file.write_text(file.read_text().replace("chol = {", 'chol = { unit = "mg/dl",'))
    return file


def test_a_draft_is_printed_or_written(tmp_path: Path) -> None:
    site = write_site(tmp_path / "north.csv")
    printed = run("data", "schema", site, "--target", "ill").stdout
    assert "age = { centre = " in printed
    file = tmp_path / "schema.toml"
    answer = read("data", "schema", site, "--target", "ill", "-o", file)
    assert file.read_text() == printed
    assert Schema.from_document(answer["schema"]).class_names == ("no", "yes")
    assert "already exists" in complaint(run("data", "schema", site, "--target", "ill", "-o", file), 1)
    assert "has no column 'il'" in complaint(run("data", "schema", site, "--target", "il"), 1)


def test_a_file_without_names_says_what_to_write(tmp_path: Path) -> None:
    site = tmp_path / "north.csv"
    site.write_text("1,2\n3,4\n")
    assert 'names = ["age", …]' in complaint(run("data", "schema", site, "--target", "ill"), 1)


def test_a_site_with_another_unit_and_name_is_asked_once(schema: Path, tmp_path: Path) -> None:
    site = write_site(tmp_path / "south.csv", chol_unit=38.67, name="Cholesterin")
    asked = run("data", "check", site, "--schema", schema)
    assert asked.exit_code == 4
    assert "Is it in mmol/l?\n    factor.chol = 38.67" in asked.stdout
    accepted = read("data", "check", site, "--schema", schema, "--accept")
    assert accepted["accepted"] == ['column.chol = "Cholesterin"', "factor.chol = 38.67"]
    assert (accepted["fits"], accepted["rows"], accepted["unlabelled"]) == (True, {"no": 30, "yes": 30}, 1)
    again = read("data", "check", site, "--schema", schema)
    assert (again["findings"], again["accepted"]) == ([], [])


def test_a_table_becomes_a_data_set_by_the_schema(schema: Path, tmp_path: Path) -> None:
    content = read_schema(schema).to_bytes()
    harness = network(edition=LATEST_EDITION)
    publish(harness, replace(TERMS, schema=schema_blob(content)), architecture="linear/1x1x3/2", name="patients")
    home = home_of(tmp_path / "home", harness)
    site = write_site(tmp_path / "south" / "south.csv", chol_unit=38.67)
    add = ("data", "add", "mine", f"table:{site}", "--home", home.root)
    assert "column to predict as --outcome" in complaint(run(*add), 1)
    assert "doesn't fit the schema: chol is about" in complaint(run(*add, "--schema", schema), 1)
    read("data", "check", site, "--schema", schema, "--accept")
    added = read(*add, "--schema", schema)
    assert (added["input_shape"], added["class_names"]) == ([1, 1, 3], ["no", "yes"])
    assert added["train"] + added["test"] == 60
    shard = load_shard(home.data_sets / "mine.npz")
    assert shard.schema == content
    assert b"factor.chol = 38.67" in shard.answers
    assert "apply only to tables" in complaint(
        run("data", "add", "x", "digits", "--target", "y", "--home", home.root), 2
    )

    own = ("data", "add", "own", f"table:{site}", "--home", home.root, "--target", "ill")
    read(*own)
    assert "the schema is missing" in complaint(run(*own, "--force", "--task", "patients"), 1)
    BlobStore(home.blobs).put(content)
    read(*own, "--force", "--confirm", "records", "--task", "patients")
    assert load_shard(home.data_sets / "own.npz").schema == content


def test_unit_reaches_the_draft_the_check_and_a_testnet(tmp_path: Path) -> None:
    for name in ("north", "south"):
        site = write_site(tmp_path / "sites" / f"{name}.csv")
        header, *rows = site.read_text().splitlines()
        site.write_text("\n".join([f"{header},who", *(f"{row},{index // 3}" for index, row in enumerate(rows))]))
    draft = read("data", "schema", site, "--target", "ill", "--unit", "who", "-o", tmp_path / "draft.toml")
    assert draft["left_out"] == {"who": "identifies a person"}
    assert "outside the differential privacy guarantee" in draft["warnings"][0]
    assert read("data", "check", site, "--schema", tmp_path / "draft.toml", "--unit", "who")["unit"] == "who"
    made = run("testnet", "init", "--sites", site.parent, "--target", "ill", "--unit", "who", "-o", tmp_path / "net")
    assert made.exit_code == 0, made.output
    shard = load_shard(tmp_path / "net" / "south" / "data" / "shard.npz")
    assert len(set(shard.train.units)) + len(set(held_out(shard).units)) == ROWS // 3
    assert b"who" not in shard.schema


def test_accept_takes_neither_a_guessed_column_nor_its_conversion(schema: Path, tmp_path: Path) -> None:
    site = write_site(tmp_path / "south.csv", chol_unit=38.67, name="leukocytes")
    result = run("data", "check", site, "--schema", schema, "--accept")
    assert result.exit_code == 4
    assert 'column.chol = "leukocytes"' in result.stdout
    assert not site.with_suffix(".toml").exists()


def test_drafting_and_checking_show_the_same_questions(tmp_path: Path) -> None:
    site, schema = write_site(tmp_path / "north.csv"), tmp_path / "schema.toml"
    site.write_text(site.read_text() + ">89,haemolysed,male,no\n")
    draft = read("data", "schema", site, "--target", "ill", "-o", schema)
    check = read("data", "check", site, "--schema", schema)
    assert [finding["column"] for finding in draft["findings"]] == ["age", "chol"]
    assert (draft["findings"], draft["questions"]) == (check["findings"], check["questions"])

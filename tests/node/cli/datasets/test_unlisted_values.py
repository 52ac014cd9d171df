"""A site whose categories the dictionary lacks can count them as "other", and is asked first."""

import os
import pty
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.cli.admin.invitation import join_by_invitation
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.cli.datasets import unlisted_values
from bflnode.node.config.home import Home, HomeError
from bflnode.node.testnets.folder import free_ports
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.fl.tables.tables import csv_of
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_command, running
from tests.node.stored_homes import home_of

LINES = ['value.dest.RDU = "other"', 'value.dest.CMH = "other"', 'value.dest.BNA = "other"']


def flights(folder, places="ORD RDU CMH BNA", name="south"):
    path = csv_of(folder / f"{name}.csv", dest=places.split() * 20, hour=np.arange(20 * len(places.split())) / 8 + 8)
    path.with_suffix(".toml").unlink()
    return path


@pytest.fixture(params=["", ', "other"'])
def dictionary(request, tmp_path):
    columns = f'dest = {{ levels = ["BOS", "ORD", "SFO"{request.param}] }}\nhour = {{ centre = 13, scale = 5 }}\n'
    (tmp_path / "dictionary.toml").write_text(f"[schema]\nversion = 2\n[schema.columns]\n{columns}")
    return tmp_path / "dictionary.toml"


@pytest.fixture
def home(tmp_path):
    publish(harness := network(edition=LATEST_EDITION), TERMS)
    return "--home", home_of(tmp_path / "home", harness).root


def test_the_flag_stores_the_answer_and_later_exports_ask_only_about_new_values(tmp_path, dictionary, home):
    add = ("data", "add", "flights", flights(tmp_path), "--schema", dictionary, *home)
    refusal = complaint(run(*add), 1)
    assert "dest has 3 values that the schema does not list, in 75 % of the rows" in refusal
    assert refusal.strip().endswith("repeat the command with --accept-unlisted")

    assert "75 % of the rows" in run(*add, "--accept-unlisted").stderr

    assert read("data", "mapping", "flights", *home)["lines"] == LINES
    fewer = run(
        "data", "add", "flights", flights(tmp_path, "ORD RDU", "july"), "--force", "--confirm", "records", *home
    )
    assert (fewer.exit_code, "dest has" in fewer.stderr, "spelling" in fewer.stderr) == (0, False, False)
    later = (
        "data",
        "add",
        "flights",
        flights(tmp_path, "ORD RDU MSP", "august"),
        "--force",
        "--confirm",
        "records",
        *home,
    )
    refusal = complaint(run(*later), 1)
    assert "has 1 value that the schema does not list, in 33 % of the rows: 'MSP'" in refusal
    assert len(refusal.replace(str(tmp_path), "")) < 700
    read(*later, "--accept-unlisted")
    assert read("data", "mapping", "flights", *home)["lines"] == [*LINES, 'value.dest.MSP = "other"']


def test_a_terminal_is_asked(tmp_path, dictionary, home, monkeypatch):
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    path, fate = flights(tmp_path), '"other"' if "other" in dictionary.read_text() else "missing"
    for command, refused in ((("add", "flights", path, *home), 1), (("check", path), 4)):
        path.with_suffix(".toml").unlink(missing_ok=True)
        for answer, code in (("n\n\n\n\n", refused), ("y\n", 0)):
            done = run("data", *command, "--schema", dictionary, typed=answer)
            assert (done.exit_code, done.stderr.count(f"Count them as {fate}?")) == (code, 1)
    assert path.with_suffix(".toml").read_text().splitlines()[1:] == LINES


def test_only_its_own_flag_makes_check_save_the_answer(tmp_path, dictionary):
    path, options = flights(tmp_path), TableOptions(schema=read_schema(dictionary), schema_file=dictionary)
    refused = run("data", "check", path, "--schema", dictionary, "--accept")
    assert (refused.exit_code, "--accept-unlisted" in refused.stdout) == (4, True)
    with pytest.raises(DatasetError) as error:
        load_table(path, options)

    assert read(*shlex.split(re.search("`bflnode (.*)`", str(error.value))[1]))["accepted"] == LINES

    assert len(load_table(path, options).data) == 80


def test_a_column_without_any_listed_value_stays_refused(tmp_path, dictionary, home):
    path = flights(tmp_path, "KBOS KORD KSFO")
    assert run("data", "check", path, "--schema", dictionary, "--accept-unlisted").exit_code == 4
    refusal = complaint(run("data", "add", "flights", path, "--schema", dictionary, "--accept-unlisted", *home), 1)
    assert "--accept-unlisted does not cover this" in refusal
    assert "they count as" not in refusal
    assert len(refusal.replace(str(tmp_path), "")) < 700

    line, file = re.search(r'write (column\.dest = "") in (\S+)\. ', refusal).groups()
    Path(file).write_text(line)
    read("data", "add", "flights", path, "--schema", dictionary, *home)


def at_terminal(typed, *words):
    """The exit code and the screen of a process whose three standard streams are a terminal."""
    keyboard, terminal = pty.openpty()
    os.write(keyboard, typed.encode() + b"\x04")  # a further question ends the command
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    with subprocess.Popen([Path(sys.executable).with_name("bflnode"), *map(str, words)], **streams) as process:
        os.close(terminal)
        shown = b""
        with suppress(OSError):  # Linux reports the end of the output as an error
            while chunk := os.read(keyboard, 65536):
                shown += chunk
    os.close(keyboard)
    return process.returncode, " ".join(shown.decode().split())


def test_a_column_without_any_listed_value_is_asked_about(tmp_path, dictionary, home, monkeypatch):
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    path = flights(tmp_path, "north south")
    add = ("data", "add", "flights", path, "--schema", dictionary, "--accept-unlisted", *home)
    assert run(*add, typed="\n\n\n").exit_code == 1
    assert not path.with_suffix(".toml").exists()

    done = run(*add, typed="y\n")

    assert done.exit_code == 0, done.output
    assert "only values that the schema does not list: 'north', 'south'. The schema has BOS, ORD, SFO" in done.stderr
    assert run("data", "check", path, "--schema", dictionary, "--json").exit_code == 0


@pytest.mark.parametrize("dictionary", [""], indirect=True)
def test_answers_extend_a_stored_mapping_without_a_file_that_would_replace_it(tmp_path, dictionary, home, monkeypatch):
    read("data", "add", "flights", flights(tmp_path), "--schema", dictionary, "--accept-unlisted", *home)
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    path = flights(tmp_path, "ORD RDU Logan", "july")

    done = run("data", "add", "flights", path, "--force", "--confirm", "records", *home, typed="n\nBoston\nbos\n")

    assert (done.exit_code, "Boston is not one of the choices" in done.output) == (0, True), done.output
    assert read("data", "mapping", "flights", *home)["lines"] == [*LINES, 'value.dest.Logan = "BOS"']
    assert not path.with_suffix(".toml").exists()


@pytest.mark.parametrize(("rest", "fate", "inputs"), [([], "missing", [0, 0, 0]), (["other"], "other", [0, 0, 0, 2])])
def test_prediction_notes_only_values_that_were_not_accepted(tmp_path, rest, fate, inputs):
    columns = {"dest": {"levels": ["BOS", "ORD", "SFO", *rest]}}
    schema = Schema.from_document({"version": 2, "target": "y", "classes": {"a": [0], "b": [1]}, "columns": columns})

    rows = load_rows(flights(tmp_path, "RDU MSP"), schema, "\n".join(LINES).encode())

    assert rows.inputs[:, 0, 0].tolist() == [inputs] * 40
    assert rows.notes == dict.fromkeys(range(1, 40, 2), (f"dest 'MSP' counts as {fate}",))


@pytest.mark.parametrize("dictionary", [""], indirect=True)
def test_a_column_that_cannot_be_guessed_is_asked_for(tmp_path, dictionary, home, monkeypatch):
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    path = csv_of(tmp_path / "south.csv", v7=["Logan", "OHare"] * 20, hour=np.arange(40) / 4 + 8)
    path.with_suffix(".toml").unlink()

    done = run("data", "add", "flights", path, "--schema", dictionary, *home, typed="V7\nn\nBOS\nORD\n")

    assert done.exit_code == 0, done.output
    lines = ['column.dest = "v7"', 'value.dest.Logan = "BOS"', 'value.dest.OHare = "ORD"']
    assert path.with_suffix(".toml").read_text().splitlines()[1:] == lines


@pytest.mark.parametrize("dictionary", [""], indirect=True)
def test_a_unit_that_cannot_be_guessed_is_asked_for(tmp_path, dictionary, home, monkeypatch):
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    path = csv_of(tmp_path / "south.csv", dest=["BOS", "ORD"] * 40, hour=(np.arange(80) / 8 + 8) * 60)
    path.with_suffix(".toml").unlink()
    add = ("data", "add", "flights", path, "--schema", dictionary, *home)
    assert run(*add, typed="\n").exit_code == 1

    done = run(*add, typed="0\n1/0\n0,5\nnan\n1/60\n")

    assert (done.exit_code, done.output.count("is not a factor")) == (0, 4), done.output
    assert path.with_suffix(".toml").read_text().splitlines()[1:] == [f"factor.hour = {1 / 60}"]


@pytest.mark.parametrize("dictionary", [""], indirect=True)
def test_offering_a_withheld_column_names_the_missing_option(tmp_path, dictionary, home):
    add = ("data", "add", "flights", flights(tmp_path, "BOS ORD"), "--force", *home)
    read(*add, "--schema", dictionary, "--exclude", "dest")
    assert "give the whole dictionary with --schema" in complaint(run(*add, "--columns", "dest,hour"), 1)
    read(*add, "--schema", dictionary, "--columns", "dest,hour")


def founding(folder, dictionary):
    return "found", "--name", "south", "--schema", dictionary, "--yes"


def joining_by_genesis(folder, dictionary):
    read("found", "--name", "north", "--schema", dictionary, "--home", folder / "north")
    return "init", "--genesis", folder / "north/config/genesis.json"


def founding_with_others(folder, dictionary):
    task = 'name = "delays"\nfounders = ["south"]\ntarget = "hour"\n'
    (folder / "network.toml").write_text(task + dictionary.read_text())
    return "init", "--network", folder / "network.toml", "--name", "south"


@pytest.mark.parametrize("command", [founding, joining_by_genesis, founding_with_others])
@pytest.mark.parametrize("is_asked", [pytest.param(False, marks=pytest.mark.release), True])
@pytest.mark.parametrize("dictionary", [""], indirect=True)
def test_a_new_home_asks_and_keeps_the_answer(tmp_path, dictionary, monkeypatch, command, is_asked):
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: is_asked)
    home = ("--home", tmp_path / "south")
    making = (*command(tmp_path, dictionary), "--data", flights(tmp_path), *home)
    refused = run(*making, typed="n\n\n\n\n")
    assert (refused.exit_code, refused.stderr.strip().endswith("with --accept-unlisted")) == (1, True), refused.output

    done = run(*making, typed="y\n") if is_asked else run(*making, "--accept-unlisted")

    assert (done.exit_code, done.stderr.count("75 % of the rows")) == (0, 1), done.output
    assert read("data", "mapping", "shard", *home)["lines"] == LINES
    if command is not founding_with_others:  # such a home has no chain yet
        read("data", "add", "shard", flights(tmp_path, "ORD RDU", "july"), "--force", "--confirm", "records", *home)
        assert read("data", "mapping", "shard", *home)["lines"] == LINES


@pytest.mark.slow
async def test_an_invited_site_repeats_its_refused_command_with_the_flag(tmp_path):
    north, south = Home(tmp_path / "north"), Home(tmp_path / "south")
    data = ("--data", flights(tmp_path, "BOS ORD SFO " * 4, "north"), "--port", free_ports(0, 1)[0], "--rpc-port", 0)
    read("found", "--name", "north", *data, "--home", north.root)
    async with running([north], training={"enabled": False}) as (node,):
        invitation = (await by_command(node, "invite", "south")).stdout.strip()
        request = JoinRequest(target=invitation, data=str(flights(tmp_path)), port=0, rpc_port=0, yes=True)
        with pytest.raises(HomeError, match="repeat the command with --accept-unlisted"):
            await trio.to_thread.run_sync(join_by_invitation, south, request)
        await trio.to_thread.run_sync(join_by_invitation, south, replace(request, reading={"accept_unlisted": True}))
    assert read("data", "mapping", "shard", "--home", south.root)["lines"] == LINES


@pytest.mark.slow
@pytest.mark.release
async def test_an_invited_site_maps_an_untidy_table_in_one_command(tmp_path):
    north, south, ages = Home(tmp_path / "north"), tmp_path / "south", np.arange(100) % 40 + 40
    (tmp_path / "dictionary.toml").write_text(
        "[schema]\nversion = 2\n[schema.columns]\nage = { centre = 60, scale = 12 }\n"
        'score = { centre = 60, scale = 10 }\nsex = { levels = ["female", "male"] }\n'
        'region = { levels = ["east", "west"] }\nwork = { levels = ["employed", "retired"] }\n'
    )
    columns = {"sex": ["F", "M"] * 50, "region": ["pacific"] * 100, "work": ["FT", "PEN"] * 50}
    path = csv_of(tmp_path / "south.csv", Alter=[-99] * 8 + [*ages[8:]], score=[*ages[:70]] + [0] * 30, **columns)
    path.with_suffix(".toml").unlink()
    ports = ("--port", free_ports(0, 1)[0], "--rpc-port", 0)
    read("found", "--name", "north", "--schema", tmp_path / "dictionary.toml", *ports, "--home", north.root)
    async with running([north], training={"enabled": False}) as (node,):
        invitation = (await by_command(node, "invite", "south")).stdout.strip()
        join = ("start", "--join", invitation, "--data", path, "--port", 0, "--rpc-port", 0, "--yes", "--background")
        typed = "y\ny\n\ny\ny\n\nemployed\nretired\n"
        try:
            code, screen = await trio.to_thread.run_sync(at_terminal, typed, *join, "--home", south)
        finally:
            await trio.to_thread.run_sync(at_terminal, "", "stop", "--home", south)
    assert code == 0, screen
    lines = {
        'column.age = "Alter"',
        'missing.Alter = ["-99"]',
        'value.score.0 = "0"',
        'value.sex.F = "female"',
        'value.sex.M = "male"',
        'value.region.pacific = "other"',
        'value.work.FT = "employed"',
        'value.work.PEN = "retired"',
    }
    assert set(path.with_suffix(".toml").read_text().splitlines()[1:]) == lines, screen
    assert set(read("data", "mapping", "shard", "--home", south)["lines"]) == lines

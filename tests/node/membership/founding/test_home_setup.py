"""Founders and later members get the same dictionary, names and peers, however the network was founded."""

import json
import random
import tomllib
from pathlib import Path

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.membership import admission_obstacle, is_bonding_closed, is_served, voting_members
from bflnode.node.config.account_names import read_names
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.founding.genesis import found
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.founders import NETWORK, agreement, key_of, member

COLUMNS = ["died", "age", "weight"]
FOUND = ("found", "--name", "north", "--home", "north", "--data", "full.csv")
NORTH, WEST = Home(Path("north")), Home(Path("west"))


@pytest.fixture(autouse=True)
def _tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    draw = random.Random(1)
    rows = [COLUMNS, *([draw.choice(["no", "yes"]), draw.randint(30, 90), draw.randint(50, 110)] for _ in range(99))]
    for name, width in (("full", 3), ("narrow", 2)):
        Path(f"{name}.csv").write_text("".join(",".join(map(str, row[:width])) + "\n" for row in rows))


def found_by_files() -> None:
    read("data", "schema", "full.csv", "-o", "dictionary.toml")
    drafted = run("found", "--draft=dictionary.toml", "--founders", "north", "--target", "died", "-o", "agreed.toml")
    assert drafted.exit_code == 0, drafted.output
    Path("agreed.toml").write_text('columns = ["age"]\n' + Path("agreed.toml").read_text())
    read("init", "--home", "north", "--network", "agreed.toml", "--name", "north", "--data", "full.csv")
    read("found", "agreed.toml", "north/north.member")
    read("join", "genesis.json", "--home", "north", "--yes")


def found_alone() -> None:
    read(*FOUND)
    Path("genesis.json").write_bytes(NORTH.genesis_file.read_bytes())


@pytest.mark.parametrize("found_network", [found_by_files, found_alone])
def test_the_genesis_file_gives_a_later_member_the_dictionary_names_and_peers(found_network):
    found_network()
    made = read("init", "--home", "west", "--genesis", "genesis.json", "--data", "full.csv")
    assert made["table"]["columns"] == COLUMNS
    assert WEST.dictionary_file.read_text() == NORTH.dictionary_file.read_text()
    assert read_names(WEST.names_file) == {"north": account_text(NORTH.load_account())}
    assert len(load_configuration(WEST).p2p.persistent_peers) == 1
    assert read("data", "add", "again", "full.csv", "--home", "west")["table"] == made["table"]


def test_a_table_with_only_the_first_tasks_columns_still_joins_with_a_warning():
    found_by_files()
    made = run("init", "--home", "west", "--genesis", "genesis.json", "--data", "narrow.csv")
    assert made.exit_code == 0, made.output
    assert "only the first task's columns are stored" in made.stderr


@pytest.mark.parametrize(
    ("found_network", "command"),
    [(found_by_files, ("join", "--yes", "--home", "north")), (found_alone, ("init", "--home", "west", "--genesis"))],
)
def test_an_altered_dictionary_is_refused(found_network, command):
    found_network()
    content = json.loads(Path("genesis.json").read_text())
    content["founding"] = json.loads(json.dumps(content["founding"]).replace('"weight"', '"income"'))
    Path("genesis.json").write_text(json.dumps(content))
    assert "data dictionary" in complaint(run(*command, "genesis.json"), 1)


def test_the_first_member_keeps_no_privilege_and_has_strict_defaults():
    read(*FOUND, "--exclude", "weight")
    genesis, settings = NORTH.load_genesis(), load_configuration(NORTH)
    state = genesis_state(genesis)
    assert (genesis.tasks, voting_members(state)) == ((), (NORTH.load_account(),))
    assert is_bonding_closed(state)
    assert "retired" in str(admission_obstacle(genesis, state))
    assert not is_served(genesis, state, key_of("stranger").account)
    assert (settings.tasks.automatic, settings.training.sandbox) == (False, True)
    assert settings.p2p.private_key_file == "network.key"
    assert "weight" not in NORTH.genesis_file.read_text()
    assert "--home NEW-FOLDER" in complaint(run(*FOUND), 1)


@pytest.mark.parametrize(
    ("options", "code", "advice"),
    [
        (("--address", "none"), 1, "members cannot dial"),
        (("--port", "0"), 1, "fixed port"),
        (("--name", "a,b"), 1, "not a member's name"),
        (("--target", "died"), 2, "no first task"),
        (("--founders", "a,b"), 2, "bflnode invite"),
        (("--exclude", "height"), 1, "height"),
    ],
)
def test_a_refused_founding_writes_nothing(options, code, advice):
    founding = ("found", *FOUND[3:]) if "--name" in options else FOUND
    assert advice in complaint(run(*founding, *options), code)
    assert not NORTH.root.exists()


def test_a_draft_takes_its_target_from_the_dictionary_and_overwrites_no_file():
    read("data", "schema", "full.csv", "-o", "dictionary.toml")
    draft = ("found", "--draft=dictionary.toml")
    assert tomllib.loads(run(*draft, "--analysis", "logistic", "--target", "died").stdout)["outcome"] == "died"
    assert "one of died, age, weight" in complaint(run(*draft, "--target", "dead"), 1)
    assert "already exists" in complaint(run(*draft, "-o", "full.csv"), 1)
    assert "bflnode data schema" in complaint(run("found", "--draft=full.csv", "--target", "died"), 1)


@pytest.mark.parametrize(("election", "expected"), [("cacc", True), ("stake", False)])
def test_the_founding_tasks_queue_proposes_blocks(tmp_path, election, expected):
    agreed = agreement(tmp_path, f'{NETWORK}election = "{election}"\n')
    founded = found(agreed, [member(agreed.hash, name) for name in agreed.network.founders])
    assert founded.genesis.tasks[0].alternates_proposers is expected

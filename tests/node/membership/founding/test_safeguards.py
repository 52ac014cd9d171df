"""Every real home approves manually and has the sandbox, whichever command makes it.

The invited rows run in `invitations/`.
"""

import json
import shutil
import stat
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.genesis import Origin
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.membership.founding.continuation import Continuation
from bflnode.node.membership.founding.initialisation import NewHome
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.testnets import homes
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.guests import add_guest
from bflnode.node.testnets.homes import make_testnet
from tests.compat.archives import unpack
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.test_home_setup import (
    NORTH,
    WEST,
    _tables,  # noqa: F401 - a fixture
    found_alone,
    found_by_files,
)

SAFEGUARDS = {
    # approval, sandbox, waits for the owner's confirmation
    "found_alone: founder": ("manual", True, False),
    "found_alone: new key": ("manual", True, False),
    "found_alone: chose automatic": ("automatic", True, False),
    "found_alone: old key": ("manual", True, True),
    "found_alone: backup": ("manual", True, True),
    "found_alone: continued": ("manual", True, False),
    "found_by_files: founder": ("manual", True, False),
    "found_by_files: new key": ("manual", True, False),
    "found_by_files: chose automatic": ("automatic", True, False),
    "found_by_files: old key": ("manual", True, True),
    "found_by_files: backup": ("manual", True, True),
    "0.5.0: new key": ("manual", True, False),
    "0.5.0: old key": ("manual", True, True),
    "invited": ("manual", True, False),
    "invited again": ("manual", True, True),
    "testnet: node": ("automatic", False, False),
    "testnet: guest": ("automatic", False, False),
    "testnet: old key": ("manual", True, False),
    "testnet: its genesis": ("automatic", False, False),
    "testnet: copied genesis": ("manual", True, False),
    "reachable: node": ("automatic", True, False),
    "reachable: guest": ("automatic", True, False),
    "reachable: its genesis": ("manual", True, False),
}


def safeguards(home: Home) -> tuple[str, bool, bool]:
    settings = load_configuration(home)
    approval = "automatic" if settings.tasks.automatic else "manual"
    return approval, settings.training.sandbox, not home.has_confirmed_withdrawals()


def init(genesis: Path, *options: object) -> Home:
    read("init", "--home", "west", "--genesis", genesis, *options)
    return WEST


def first_home(network: str) -> Home:
    if network == "0.5.0":
        return Home(next(unpack("6/invited", Path("old")).rglob("north")))
    if network == "reachable":
        return make_testnet(Path("lab"), homes.TestnetOptions(validators=1, address="127.0.0.1")).homes[0]
    if network == "testnet":
        assert run("testnet", "init", "-o", "testnet", "--validators", 1).exit_code == 0
        return load_testnet(Path("testnet")).homes[0]
    {"found_alone": found_alone, "found_by_files": found_by_files}[network]()
    return NORTH


def backup(home: Home) -> Home:
    shutil.copytree(home.root / "config", "west/config")
    return WEST


def continued(home: Home) -> Home:
    old, founding = home.load_genesis(), json.loads(home.genesis_file.read_text())["founding"]
    genesis = replace(old, origin=Origin(old.chain_id, 1, old.beacon, old.edition))
    Path("next.json").write_bytes(Continuation(genesis, founding, {}).to_bytes())
    return init(Path("next.json"))


def guest(home: Home) -> Home:
    return add_guest(load_testnet(home.root.parent), NewHome(root=WEST.root, genesis=home.genesis_file)).home


WAYS = {
    "founder": lambda home: home,
    "node": lambda home: home,
    "new key": lambda home: init(home.genesis_file),
    "chose automatic": lambda home: init(home.genesis_file, "--approval", "automatic"),
    "old key": lambda home: init(home.genesis_file, "--account-key", home.account_key_file),
    "backup": backup,
    "continued": continued,
    "guest": guest,
    "its genesis": lambda home: init(home.root.parent / "genesis.json"),
    "copied genesis": lambda home: init(Path(shutil.copy(home.genesis_file, "copy.json"))),
}


@pytest.mark.slow
@pytest.mark.parametrize("row", [row for row in SAFEGUARDS if ":" in row])
def test_every_way_to_make_a_home_gives_the_safeguards_of_the_table(row):
    network, way = row.split(": ")
    home = WAYS[way](first_home(network))
    assert safeguards(home) == SAFEGUARDS[row]
    stored = tomllib.loads(home.configuration_file.read_text())
    assert ("automatic" in stored["tasks"], "sandbox" in stored["training"]) == (True, True), "for older releases"
    assert way == "backup" or stat.S_IMODE(home.root.stat().st_mode) == 0o700
    settings = load_configuration(home)
    assert settings.rpc.public_queries == (network in ("testnet", "reachable") and way in ("node", "guest"))
    assert bool(settings.tasks.requesters) == (network == "reachable" and settings.tasks.automatic)


@pytest.mark.slow
def test_a_testnet_of_the_users_data_has_no_public_queries():
    assert run("testnet", "init", "-o", "own", "-v", 1, "--data", "full.csv", "--outcome", "died").exit_code == 0
    [home] = load_testnet(Path("own")).homes
    assert (safeguards(home), load_configuration(home).rpc.public_queries) == (("automatic", False, False), False)


def test_a_reachable_testnets_host_needs_the_sandbox_for_all_but_its_captured_code():
    home = first_home("reachable")
    folders = (home.drafts / "0" / "new", Path("new"))
    assert [RecipeStore(home)._earlier(folder, "0" * 64).sandbox for folder in folders] == [False, True]


@pytest.mark.parametrize(("name", "is_upgraded"), [("shard", False), ("renamed", True)])
def test_a_restore_does_not_offer_a_withheld_column(name, is_upgraded):
    found_alone()
    read("data", "add", "shard", "full.csv", "--exclude", "weight", "--force", "--home", "north")
    if is_upgraded:
        NORTH.offers_file.unlink()
        DatasetStore(NORTH).record_offers()
    add = ("data", "add", name, "full.csv", "--home", backup(NORTH).root)
    assert read(*add)["table"]["columns"] == ["died", "age"]
    assert "offers: died, age\n" in run("data", "withdraw", "--confirm-list", "--yes", "--home", "west").output
    assert read(*add, "--force", "--schema", WEST.dictionary_file, "--columns", "died,weight")["table"]["columns"] == [
        "died",
        "weight",
    ]


@pytest.mark.parametrize(
    ("name", "is_valid"), [("St Mary's", True), ("x" * 64, True), ("a,b", False), ("ab" * 8, False)]
)
def test_founders_and_invited_members_have_one_rule_for_names(name, is_valid):
    found_alone()
    assert (run("found", "--name", name, "--home", "other", "--yes").exit_code == 0) == is_valid
    assert ("a name has" not in run("invite", name, "--home", "north").output) == is_valid


def test_a_decision_cannot_add_a_members_name_in_another_case():
    found_alone()
    account = read("init", "--home", "west", "--genesis", "genesis.json")["account"]
    drafted = run("decision", "draft", "--add-member", "NORTH", account, 0, "-o", "new.json", "--home", "north")
    assert "bflnode invite north --replace" in complaint(drafted, 1)


def test_an_import_records_the_offered_columns_again_after_their_loss():
    found_alone()
    read("data", "add", "shard", "full.csv", "--exclude", "weight", "--force", "--home", "north")
    NORTH.offers_file.unlink()
    assert read("data", "add", "other", "full.csv", "--home", "north")["table"]["columns"] == ["died", "age"]

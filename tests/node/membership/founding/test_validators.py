"""Founding a network in which only some founders validate, by network file and as a testnet."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.membership import is_bonding_closed, voting_members
from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.founding.continued_genesis import continued_genesis
from bflnode.node.membership.founding.founding_file import FoundingFile, founding_text, read_founding_file
from bflnode.node.membership.founding.genesis import Founded, found
from bflnode.node.p2p.about import chain_fault, genesis_digests
from bflnode.node.p2p.messages import About
from bflnode.node.testnets.folder import load_testnet
from bflnode.storage.chain_store import Tip
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.founders import NETWORK, agreement, key_of, member
from tests.node.stored_homes import home_of

THREE = ("north", "south", "east")


def network(founders: object = THREE, more: str = "") -> str:
    return NETWORK.replace('["north", "south", "east"]', f"{list(founders)}\n{more}")


def founded(folder: Path, founders: object = THREE, more: str = "", outbound: str = "") -> Founded:
    agreed = agreement(folder, network(founders, more))
    members = [
        member(agreed.hash, name, port=port, peer_key=Hash(key_of(name).account), host="192.0.2.7" * (name != outbound))
        for port, name in enumerate(founders, 1)
    ]
    return found(agreed, members)


def test_naming_validators_gives_each_founder_a_vote_and_closes_bonding(tmp_path: Path) -> None:
    default, named = (founded(tmp_path, more=more).genesis for more in ("", 'validators = ["south"]'))
    everybody = tuple(sorted(key_of(name).account for name in THREE))

    for genesis, validators, is_closed in ((default, everybody, False), (named, (key_of("south").account,), True)):
        state = genesis_state(genesis)
        assert tuple(one.account for one in genesis.validators) == validators
        assert (voting_members(state), is_bonding_closed(state)) == (everybody if is_closed else None, is_closed)


@pytest.mark.parametrize(
    ("founders", "more", "fault"),
    [
        (THREE, 'validators = ["west"]', "which is not a founder"),
        (THREE, 'validators = ["east", "east"]', "names east twice"),
        ([f"site{number}" for number in range(257)], "", "256"),
        ([f"site{number}" for number in range(65)], "secure_aggregation = true", "at most 64 participants"),
    ],
)
def test_an_impossible_network_file_is_refused_at_once(tmp_path: Path, founders: object, more: str, fault: str) -> None:
    with pytest.raises(HomeError, match=fault):
        agreement(tmp_path, network(founders, more))


def test_256_founders_fit_into_a_genesis_file_and_dial_four_validators(tmp_path: Path) -> None:
    names = [f"site{number}" for number in range(256)]
    made = founded(tmp_path, names, f"validators = {names[:4]}")
    (tmp_path / "genesis.json").write_text(founding_text(made, bytes(32)))

    file = read_founding_file(tmp_path / "genesis.json")

    assert file.genesis.tasks[0].specification.clients_max == len(file.genesis.members) == 256
    assert [len(file.peers_of(key_of(name).account)) for name in ("site0", "site255")] == [3, 4]


def test_a_validator_without_an_address_dials_the_clients(tmp_path: Path) -> None:
    made = founded(tmp_path, more='validators = ["north", "south"]', outbound="north")
    file = FoundingFile(made.genesis, made.members, ())

    assert [len(file.peers_of(key_of(name).account)) for name in THREE] == [2, 0, 1]


def test_a_continued_genesis_keeps_the_votes_and_peers_can_tell_it_from_another_network() -> None:
    harness = Harness(actors=6, members=6, has_fixed_validators=True)
    harness.block()
    tip = Tip(harness.height, harness.blocks[-1].id, harness.now_ms, harness.tree.root)
    continued = continued_genesis(harness.genesis, tip, harness.tree, {harness.account(0), harness.account(1)})

    assert {*map(harness.actor, voting_members(genesis_state(continued)))} == {0, 1, 4, 5}
    old, new, other = (
        About(6, 6, "0", genesis.chain_id, genesis_digests(genesis), 0, 0, 0, 64)
        for genesis in (harness.genesis, continued, replace(harness.genesis, name="other"))
    )
    assert ("continues a halted" in chain_fault(old, new), "differ in name" in chain_fault(old, other)) == (True, True)


def test_testnet_clients_are_members_that_dial_the_validators(tmp_path: Path) -> None:
    assert run("testnet", "init", "-v", 2, "--clients", 3, "-o", tmp_path / "net").exit_code == 0
    homes = load_testnet(tmp_path / "net").homes
    genesis = homes[0].load_genesis()

    assert {one.account for one in genesis.validators} == {home.load_account() for home in homes[:2]}
    assert (len(genesis.members), genesis.tasks[0].specification.clients_start) == (5, 5)
    assert [len(load_configuration(home).p2p.persistent_peers) for home in homes] == [0, 1, 2, 2, 2]
    for options, fault in (
        ("--clients 253", "at most 256 sites"),
        ("--clients 61 --secure-aggregation", "at most 64 participants"),
    ):
        assert fault in complaint(run("testnet", "init", "-v", 4, *options.split(), "-o", tmp_path / "other"), 1)


def test_the_last_sites_of_a_testnet_are_its_clients(tmp_path: Path) -> None:
    (sites := tmp_path / "sites").mkdir()
    for number, name in enumerate("abc"):
        (sites / f"{name}.csv").write_text("x,y\n" + "".join(f"{row + number / 4},{row % 2}\n" for row in range(40)))
    command = ("testnet", "init", "--sites", sites, "--target", "y", "-o", tmp_path / "net")
    assert "leaves no validator" in complaint(run(*command, "--clients", 3), 1)
    assert "add up to the 3 sites" in run(*command, "--clients", 2, "-v", 2).output

    assert run(*command, "--clients", 2, "-v", 1).exit_code == 0

    testnet = load_testnet(tmp_path / "net")
    assert [one.account for one in testnet.homes[0].load_genesis().validators] == [testnet.home("a").load_account()]


def test_a_client_drafts_and_approves_a_change_of_validators(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    harness = Harness(actors=7, members=6, has_fixed_validators=True)
    harness.block()
    ids = [account_text(harness.account(actor)) for actor in range(7)]
    for actor in (5, 6):
        home_of(tmp_path / str(actor), harness, actor)
    draft = ("decision", "draft", "-o", "draft.json", "--home", 5)
    assert "has stake already" in complaint(run(*draft, "--add-validator", ids[0]), 1)
    assert "not a member with a vote" in complaint(run(*draft, "--add-validator", ids[6]), 1)

    for option, has_vote in (("--force", True), ("--no-vote", False)):
        effects = read(*draft, "--add-member", "guest", ids[6], 0, option)["effects"]
        assert any(line.startswith("One vote") for line in effects) == has_vote
        Path("draft.json").unlink()

    drafted = read(*draft, "--add-validator", ids[5], "--remove-validator", ids[0])

    assert drafted["obstacle"].startswith("0 of 6 members have approved")
    assert [line.rpartition(": ")[2] for line in drafted["summary"]] == ["it validates.", "it does not validate."]
    assert read("decision", "approve", "draft.json", "--yes", "--home", 5)["approvers"] == [ids[5]]
    assert "has no vote" in complaint(run("decision", "approve", "draft.json", "--yes", "--home", 6), 1)
    listed = {one["account"]: one["votes"] for one in read("decision", "list", "--home", 5)["members"]}
    assert listed == {**dict.fromkeys(ids, 1), ids[6]: 0}
    statuses = [read("status", "--home", actor) for actor in (5, 6)]
    assert [(one["members"], one["has_vote"]) for one in statuses] == [(6, True), (6, False)]
    assert len(read("chain", "upgrade", "status", "--home", 5)["members"]) == 6


@pytest.mark.slow
def test_the_default_dataset_is_enough_for_64_nodes(tmp_path: Path) -> None:
    assert (
        run("testnet", "init", "-v", 4, "--clients", 60, "--base-port", 30_000, "-o", tmp_path / "net").exit_code == 0
    )

    homes = load_testnet(tmp_path / "net").homes
    assert (len(homes), load_configuration(homes[0]).p2p.max_connections_per_address) == (64, 128)

"""Drafting and approving decisions, and switching keys, on stopped homes. Applying is in e2e/test_first_year.py."""

from pathlib import Path

import click
import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.node.chain.decision_file import read_decision
from bflnode.node.chain.recovery import why_silent
from bflnode.node.cli.datasets.data_policy import changed_policy
from bflnode.node.config.account_names import add_names
from bflnode.node.config.home import Home, write_seed
from bflnode.node.signer.rotation import next_key_file
from bflnode.storage.signer_wal import SignerWal
from tests.consensus.deciding import replace_key
from tests.consensus.harness import Harness, opened
from tests.consensus.setups import make_keys
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

NEW = account_text(make_keys(1, "new")[0].account)


@pytest.fixture
def harness() -> Harness:
    return opened(stakes=(10, 10, 10))


@pytest.fixture(autouse=True)
def home(harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "north")
    home = home_of(tmp_path / "north", harness)
    add_names(home, {name: account_text(harness.account(actor)) for actor, name in enumerate(("north", "south"))})
    return home


def draft(actions: str, file: str = "draft.json") -> None:
    read("decision", "draft", *actions.split(), "-o", file)


def test_approver_reads_the_actions_and_their_effects_before_anything_is_signed(harness: Harness) -> None:
    draft(f"--add-member west {NEW} equal --grant west 100.5 --stop-task 0 --retire-admission")
    before = Path("draft.json").read_text()

    shown = run("decision", "approve", "draft.json")

    assert (shown.exit_code, Path("draft.json").read_text()) == (2, before)
    for words in (
        f"1. Make account {NEW} a member named 'west', with a stake of 0.00001 tokens, which votes.",
        f"2. Grant 100.5 tokens to account {NEW}.",
        f"is 'task' of north ({harness.account(0).hex()[:12]}), and holds 60 tokens.",
        "The supply grows by 0.50001 tokens.",
        f"{NEW[:12]} 25.0 %",
    ):
        assert words in shown.stdout


@pytest.mark.parametrize(
    ("actions", "words"),
    [
        ("--remove nobody", "no member matches"),
        ("--grant south 1", "add --retire-admission"),
        ("--remove north --remove south", "draft one decision for each"),
        (f"--add-member south {NEW} 0", "another member is named south"),
    ],
)
def test_invalid_draft_is_refused_with_the_next_step(actions: str, words: str) -> None:
    assert words in complaint(run("decision", "draft", *actions.split(), "-o", "draft.json"), 1)


@pytest.mark.parametrize("action", [("--stop-task", ""), *(("--add-member", name, NEW, 0) for name in (" ", "a,b"))])
def test_empty_task_and_unusable_names_are_refused(action: tuple[str, ...]) -> None:
    assert action[0] in complaint(run("decision", "draft", *action, "-o", "draft.json"), 2)


def test_policy_cannot_name_a_replaced_key() -> None:
    harness = Harness()
    heir = account_text(harness.account(replace_key(harness, 1)))
    home = home_of(Path("later"), harness)
    add_names(home, {"south": account_text(harness.account(1))})

    with pytest.raises(click.BadParameter, match="replaced the key of south"):
        changed_policy(home, "shard", peers="south")
    assert changed_policy(home, "shard", peers=heir).peers == (heir,)


def test_changed_mixed_and_foreign_files_and_approvers_without_stake_are_refused(harness: Harness) -> None:
    draft("--remove south")
    draft("--remove north", "other.json")
    read("decision", "approve", "draft.json", "--yes")
    Path("changed.json").write_text(Path("draft.json").read_text().replace('"number": 1', '"number": 2'))
    home_of(Path("guest"), harness, 3)
    home_of(Path("foreign"), opened())
    for line, words in (
        ("apply changed.json", "changed after it was signed"),
        ("apply draft.json other.json", "are different decisions"),
        ("apply north/config/genesis.json", "is not a decision"),
        ("approve draft.json --home foreign", "is for chain"),
        ("approve draft.json --home guest", "has no stake"),
    ):
        assert words in complaint(run("decision", *line.split()), 1)


def test_old_and_new_key_both_approve_their_replacement_so_that_three_validators_can_decide_it(
    harness: Harness,
) -> None:
    heir = read("keys", "new")["account"]
    assert read("keys", "new")["account"] == heir
    assert "no decision names the new key" in complaint(run("keys", "switch"), 1)
    draft(f"--replace-key north {heir}")

    assert heir in read("decision", "approve", "draft.json", "--yes")["approvers"]

    file = read_decision([Path("draft.json")], harness.genesis.chain_id)
    harness.block(harness.sign(1, file.approved_by(harness.keys[1]).approved_by(harness.keys[2]).decision))


@pytest.mark.parametrize("is_lost", [False, True])
def test_switched_home_keeps_its_data_key_and_votes_on_the_next_block(is_lost: bool) -> None:
    harness = Harness()
    replace_key(harness, 0)
    heir = harness.keys[-1]
    home = home_of(Path("heir"), harness)
    write_seed(next_key_file(home), heir.seed)
    with SignerWal(home.signer_wal, harness.keys[0], harness.genesis.chain_id) as wal:
        wal.abstain(harness.height + 1)
    data_key, peer_key = home.data_key_file.read_text(), home.load_peer_seed()
    if is_lost:
        home.account_key_file.unlink()

    read("keys", "switch", "--home", home.root)

    assert (home.load_account(), home.data_key_file.read_text()) == (heir.account, data_key)
    assert home.load_peer_seed() != peer_key
    with SignerWal(home.signer_wal, heir, harness.genesis.chain_id) as wal:
        assert (wal.is_new, why_silent(wal, harness.height + 1, None)) == (False, None)
    old = account_text(harness.account(0))
    assert "removed this account" in complaint(run("keys", "admit", old, "--home", home.root), 1)


def test_no_vote_is_recorded_where_stake_votes_and_older_chains_warn() -> None:
    home_of(Path("old"), opened(edition=5))
    command = ("decision", "draft", "--add-member", "pharma", NEW, 0, "--no-vote", "-o", "draft.json", "--force")

    assert read(*command)["summary"][1:] == [f"Leave account {NEW} without a vote in decisions and upgrades."]
    assert "unless it also has --remove-vote" in read(*command, "--home", "old")["effects"][-1]


def test_stopped_node_keeps_a_sent_draft_until_it_is_discarded_and_sends_no_uploaded_file(home: Home) -> None:
    draft("--retire-admission")
    uploaded = read("decision", "add", "draft.json")["code"]
    assert not list(home.sent_decisions.glob("*"))

    sent = read("decision", "draft", "--remove", "south", "--send")

    assert "sends it once it runs" in sent["next_steps"][0]
    pending = {one["code"]: one["signed_by"] for one in read("decision", "list")["pending"]}
    assert pending == {sent["code"]: ["north"], uploaded: []}
    for code in pending:
        read("decision", "discard", code)
    assert read("decision", "list")["pending"] == []
    assert "has reached this node" in complaint(run("decision", "approve", "0000 0000"), 1)

"""Transfers, stakes and decisions whose command got no confirmation are not made twice."""

import time

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN
from bflnode.node.cli.chain import sent_decision
from tests.consensus.setups import make_keys
from tests.node.command_line import read, run
from tests.node.nodes import small_network
from tests.node.paying import paying_home, unconfirmed

pytestmark = pytest.mark.slow

OLD, NEW = (account_text(key.account) for key in make_keys(2, "guest"))


def decide(*actions):
    return read("decision", "draft", *actions, "--send")


@pytest.fixture(scope="module", autouse=True)
def home(tmp_path_factory):
    with paying_home(tmp_path_factory.mktemp("p")) as home, pytest.MonkeyPatch.context() as patch:
        patch.setenv("BFLNODE_HOME", str(home.root))
        yield home


def most_of(key):
    """More tokens than remain afterwards."""
    return round(0.6 * read("account")[key] / TOKEN, 3)


def assert_resumed(*command, meanwhile=lambda: None):
    with unconfirmed():
        interrupted = run(*command)
    assert "interrupted. The request may still go through: repeat the command" in " ".join(interrupted.stderr.split())
    meanwhile()
    before = read("account")

    assert "insufficient-" in run(*command, "--new").stderr
    repeated = run(*command)

    assert (repeated.exit_code, "resuming it" in repeated.stderr) == (0, True), repeated.output
    assert "This is the earlier payment, sent at 20" in repeated.stdout
    assert read("account")["nonce"] == before["nonce"]


def test_a_bond_and_an_unbonding_are_resumed_although_they_have_used_up_the_tokens():
    assert_resumed("validator", "bond", most_of("balance"))
    assert_resumed("validator", "unbond", most_of("stake"))


def test_a_transfer_is_resumed_although_it_has_used_up_the_tokens_and_the_recipient_has_a_new_key():
    decide("--add-member", "guest", OLD, "0", "--no-vote")
    command = "transfer", "--to", "guest", "--amount", most_of("balance")
    assert_resumed(*command, meanwhile=lambda: decide("--replace-key", "guest", NEW))


@pytest.mark.parametrize("words", [("validator", "bond"), ("validator", "unbond"), ("transfer", "node0")])
def test_new_pays_although_an_equal_payment_is_unconfirmed(words):
    nonce, started_ms = read("account")["nonce"], time.time() * 1000
    with unconfirmed():
        assert "without --new" in " ".join(run(*words, "0.01", "--new").stderr.split())
    new, earlier = read(*words, "0.01", "--new"), read(*words, "0.01")
    assert (new["is_resumed"], earlier["is_resumed"], read("account")["nonce"]) == (False, True, nonce + 2)
    assert started_ms - 1 <= earlier["sent_ms"] <= read("tx", new["id"])["time_ms"]


def test_a_grant_is_applied_once_until_its_command_has_shown_that(monkeypatch):
    wait = sent_decision.await_outcome

    def interrupt(*arguments):
        wait(*arguments)
        raise KeyboardInterrupt

    decide("--retire-admission")
    own = read("account")
    grant = "--grant", own["account"], "5"
    with monkeypatch.context() as patch:
        patch.setattr(sent_decision, "await_outcome", interrupt)
        assert run("decision", "draft", *grant, "--send").exit_code != 0
        assert run("decision", "draft", *grant, "--send", "--new").exit_code != 0

    new, resumed = decide(*grant, "--new"), decide(*grant)
    assert [(one["status"], one["is_resumed"]) for one in (new, resumed)] == [("included", False), ("included", True)]
    assert resumed["number"] == new["number"] - 1
    assert 0 < read("tx", new["id"])["time_ms"] - resumed["sent_ms"] < 300_000
    assert "This is the earlier decision, sent at 20" in run("decision", "draft", *grant, "--send").stdout
    assert read("account")["balance"] == own["balance"] + 15 * TOKEN
    assert decide(*grant)["number"] == new["number"] + 1


def test_a_new_decision_is_refused_while_an_equal_one_is_pending(tmp_path):
    home = small_network(tmp_path, validators=2, samples=200).homes[0]
    command = "decision", "draft", "--retire-admission", "--send", "--new", "--home", home.root
    assert read(*command)["status"] == "pending"
    refused = run(*command)
    assert (refused.exit_code, "is still pending" in refused.stderr) == (1, True)

"""Transfers, stakes and decisions whose command got no confirmation are not made twice."""

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN
from bflnode.node.commands.ledger import sent_decision
from tests.consensus.setups import make_keys
from tests.node.command_line import read, run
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

    repeated = run(*command)

    assert (repeated.exit_code, "resuming it" in repeated.stderr) == (0, True), repeated.output
    assert read("account")["nonce"] == before["nonce"]


def test_a_bond_and_an_unbonding_are_resumed_although_they_have_used_up_the_tokens():
    assert_resumed("validator", "bond", most_of("balance"))
    assert_resumed("validator", "unbond", most_of("stake"))


def test_a_transfer_is_resumed_although_it_has_used_up_the_tokens_and_the_recipient_has_a_new_key():
    decide("--add-member", "guest", OLD, "0", "--no-vote")
    command = "transfer", "--to", "guest", "--amount", most_of("balance")
    assert_resumed(*command, meanwhile=lambda: decide("--replace-key", "guest", NEW))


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

    resumed = decide(*grant)
    assert (resumed["status"], read("account")["balance"]) == ("included", own["balance"] + 5 * TOKEN)
    assert decide(*grant)["number"] == resumed["number"] + 1

"""An update does not switch the served model silently."""

import pytest

from bflnode.node.state.served_notice import changed_model_notice
from bflnode.node.state.served_task import write_choice
from tests.consensus.economy.contract_harness import REQUESTER, accept, network, publish
from tests.node.stored_homes import home_of


@pytest.mark.parametrize("edition", [5, 6])
def test_the_notice_lasts_until_the_owner_chooses(tmp_path, edition):
    harness = network(edition=edition)
    harness.block()
    home = home_of(tmp_path, harness, REQUESTER)

    def notice():
        return changed_model_notice(harness.genesis, harness.tree, harness.account(REQUESTER), home)

    for name, rounds in (("finished", 1), ("running", 5)):
        publish(harness, name=name, rounds=rounds)
        accept(harness)
        harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
        assert notice() == ""
        harness.play_round()
    assert ("`bflnode model use 1` or `bflnode model use 2`" in notice()) == (edition == 5)
    write_choice(home, harness.task_id.hex())
    assert notice() == ""

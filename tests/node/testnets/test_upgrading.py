"""When a testnet's chain is not upgraded, and which of its tasks go on. `tests/compat` upgrades the frozen testnets."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.genesis import format_genesis
from bflnode.node.testnets.upgrading import upgrade_chain
from tests.node.nodes import running, settled_rounds, small_network, until_done
from tests.node.old_networks import old_network


def test_the_latest_edition_needs_no_word(tmp_path):
    said = []
    upgrade_chain(small_network(tmp_path), said.append)
    assert said == []


def test_a_chain_on_which_guests_have_a_third_of_the_stake_is_left_to_its_members(tmp_path):
    testnet, said = old_network(tmp_path, 11, validators=3), []

    upgrade_chain(replace(testnet, nodes=testnet.nodes[:2]), said.append)

    assert [text.partition(" Upgrade it")[0] for text in said] == [
        "The chain keeps edition 11, which takes no new task and does not train its outdated ones: guests have a third "
        "of its votes or stake."
    ]


def test_an_upgrade_that_cannot_be_sent_is_reported_with_the_way_to_repeat_it(tmp_path):
    testnet, said = old_network(tmp_path, 11), []

    upgrade_chain(testnet, said.append)

    assert [text.endswith(f"`bflnode testnet up {testnet.directory}` tries again.") for text in said] == [True]


@pytest.mark.slow
async def test_a_task_of_an_earlier_edition_whose_terms_have_not_changed_trains_to_its_end(tmp_path):
    [home] = small_network(tmp_path, rounds=2, agreed={"epsilon": 2}).homes
    home.genesis_file.write_text(format_genesis(replace(home.load_genesis(), edition=9)))

    async with running([home]) as nodes:
        await until_done(nodes)

        assert [one.aggregation is not None for one in settled_rounds(nodes[0])] == [True, True]

"""Names from the genesis file, decisions and names.toml."""

from dataclasses import replace

import pytest
import trio

from bflnode.consensus.codec.keys import account_text
from bflnode.node.api.errors import InspectionError
from bflnode.node.config.account_names import add_names, known_names
from bflnode.node.membership.member_names import chain_names
from bflnode.node.queries.references import find_account
from tests.consensus.deciding import decision, member, new_actor, replace_key
from tests.consensus.harness import Harness
from tests.node.nodes import running
from tests.node.stored_homes import home_of


def test_a_newcomer_cannot_take_a_members_name_or_id():
    harness = Harness()
    founder = harness.account(0)
    for name in ("north", founder.hex()[:12]):
        harness.block(decision(harness, replace(member(harness, new_actor(harness)), name=name)))

    assert chain_names(harness.tree, {"north": founder}).merged({}) == {"north": account_text(founder)}


def test_a_name_that_is_another_accounts_prefix_is_ambiguous():
    first, second = (key.account for key in Harness().keys[:2])
    with pytest.raises(InspectionError, match="matches 2 accounts"):
        find_account(first.hex()[:4], {first.hex()[:4]: account_text(second)}, [first, second])


async def test_a_node_stores_the_names_for_commands_that_do_not_read_the_chain(tmp_path):
    harness = Harness()
    heir, newcomer = replace_key(harness, 1), new_actor(harness)
    harness.block(decision(harness, member(harness, newcomer)))
    home, ids = home_of(tmp_path, harness), [account_text(key.account) for key in harness.keys]
    add_names(home, {"south": ids[1]})
    home.chain_names_file.write_text("damaged")
    async with running([home]):
        for _ in range(3000):
            if len(known_names(home)) > 1:
                break
            await trio.sleep(0.01)

    assert known_names(home) == {f"site{newcomer}": ids[newcomer], "south": ids[heir], "south (old key 1)": ids[1]}

"""The genesis of founders: the same whoever makes it, and who is asked for what where there can't be one."""

from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from bflnode.consensus.chain.specification import Weighting
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import TOKEN, Hash
from bflnode.consensus.ledger import genesis_state
from bflnode.node.membership.founding.genesis import FoundingError, found, refuse_late
from tests.node.membership.founding.founders import NETWORK, NOW_MS, TABLES, agreement, key_of, member

FOUNDERS = ("north", "south", "east")


def test_everybody_makes_the_same_genesis_of_the_same_files(tmp_path: Path) -> None:
    agreed = agreement(tmp_path)
    members = [member(agreed.hash, name) for name in FOUNDERS]
    made = {found(agreed, order).genesis.to_bytes() for order in permutations([*members, members[0]])}

    assert len(made) == 1
    assert found(agreed, members).initial_model == found(agreed, members[::-1]).initial_model


def test_any_other_file_makes_another_chain(tmp_path: Path) -> None:
    agreed = agreement(tmp_path)
    members = [member(agreed.hash, name) for name in FOUNDERS]
    others = [*members[:2], member(agreed.hash, "east", host="192.0.2.9")]

    assert found(agreed, members).genesis.chain_id != found(agreed, others).genesis.chain_id


def test_the_later_file_of_a_founder_counts(tmp_path: Path) -> None:
    agreed = agreement(tmp_path)
    first, *rest = [member(agreed.hash, name) for name in FOUNDERS]
    corrected = member(agreed.hash, "north", port=9, time_ms=NOW_MS + 1)

    founded = found(agreed, [corrected, *rest, first])

    assert corrected in founded.members
    assert first not in founded.members
    assert founded.genesis.time_ms == NOW_MS + 1


def test_founders_begin_alike_and_nobody_can_buy_their_votes(tmp_path: Path) -> None:
    agreed = agreement(tmp_path, NETWORK.replace("rounds = 3", 'rounds = 3\nadmits = "east"'))
    genesis = found(agreed, [member(agreed.hash, name) for name in FOUNDERS]).genesis
    (task,), (stake,) = genesis.tasks, {validator.stake for validator in genesis.validators}

    genesis_state(genesis)
    assert [validator.account for validator in genesis.validators] == sorted(key_of(name).account for name in FOUNDERS)
    assert genesis.admission_key == key_of("east").account
    assert genesis.admission_pool == 4 * genesis.parameters.admission_amount
    assert task.escrow == 3 * 20 * TOKEN
    assert stake >= 10 * (genesis.supply - 3 * stake), "all that can be earned or bought is a tenth of one's votes"
    assert task.requester not in {entry.account for entry in genesis.accounts}
    assert task.terms is not None
    assert task.terms.class_names == ("healthy", "ill")


def test_no_samples_of_a_founder_are_shared(tmp_path: Path) -> None:
    agreed = agreement(tmp_path)
    founded = found(agreed, [member(agreed.hash, name) for name in FOUNDERS])
    specification = founded.genesis.tasks[0].specification

    assert (specification.probe_set, specification.validation_set) == (bytes(32), bytes(32))


def test_tables_are_learnt_by_a_schema_that_the_chain_names(tmp_path: Path) -> None:
    agreed = agreement(tmp_path, TABLES)
    founded = found(agreed, [member(agreed.hash, name) for name in FOUNDERS])
    task = founded.genesis.tasks[0]

    assert agreed.network.columns is not None
    assert founded.schema == agreed.network.columns.to_bytes()
    assert task.terms is not None
    assert task.terms.schema == manifest_of([founded.schema]).id
    assert (task.terms.epsilon_milli, task.terms.class_names) == (2_000, ("healthy", "ill"))
    assert (task.specification.architecture, task.specification.weighting) == ("linear/1x1x5/2", Weighting.SAMPLES)
    assert task.specification.clusters == 1, "all share one model, so all are paid alike"


def test_a_round_waits_for_founders_with_data_only(tmp_path: Path) -> None:
    agreed = agreement(tmp_path)
    members = [member(agreed.hash, "north", rows=0), member(agreed.hash, "south"), member(agreed.hash, "east")]

    assert found(agreed, members).genesis.tasks[0].specification.clients_start == 2


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({"east": None}, "east is missing: ask for its member file"),
        ({"east": None, "south": None}, "south and east are missing: ask for their member files"),
        ({"south": {"agreed": Hash(bytes(32))}}, "south agreed to another network file .*send all founders the same"),
        ({"south": {"name": "north"}}, "two accounts call themselves north, .*: ask north which is its own"),
        ({"south": {"name": "west"}}, "west is not a founder: leave its file out, or add it to `founders`"),
        (
            {"south": {"port": 555}},
            "both use 192.0.2.7:555: have one of them run `bflnode init` again with another --port",
        ),
        ({"south": {"peer_key": Hash((555).to_bytes(32, "big"))}}, "the same node id, so one home is a copy"),
        (
            {name: {"host": "127.0.0.1", "port": 555} for name in FOUNDERS},
            "both use 127.0.0.1:555: have one of them run `bflnode init` again with a --port and --rpc-port of its own",
        ),
        ({"south": {"host": "127.0.0.1"}}, "south gave an address that only its own machine reaches"),
        ({name: {"host": "", "port": 0} for name in FOUNDERS}, "no founder has a reachable address"),
    ],
)
def test_what_is_wrong_is_said_with_whom_to_ask(tmp_path: Path, changes: dict[str, Any], fault: str) -> None:
    agreed = agreement(tmp_path)
    members = [
        member(agreed.hash, name, **changed) for name in FOUNDERS if (changed := changes.get(name, {})) is not None
    ]
    with pytest.raises(FoundingError, match=fault):
        found(agreed, members)


def test_a_clock_that_is_ahead_is_named() -> None:
    late = member(Hash(bytes(32)), "south", time_ms=NOW_MS + 3 * 3_600_000)
    refuse_late([late], NOW_MS + 3 * 3_600_000)
    with pytest.raises(FoundingError, match=r"the clock of south is 3\.0 h ahead of this machine's"):
        refuse_late([late], NOW_MS)


def test_more_reward_than_a_chain_can_have_is_refused(tmp_path: Path) -> None:
    agreed = agreement(tmp_path, NETWORK.replace("rounds = 3", "rounds = 3\nreward = 1e9"))
    with pytest.raises(FoundingError, match="exceed the maximum supply: lower the reward"):
        found(agreed, [member(agreed.hash, name) for name in FOUNDERS])

"""A network of real nodes - processes, sockets, LevelDB - that is restarted, killed, joined, stopped and checked.

All tests play on one network, which learns on and on; each leaves all of its nodes running.
"""

import json
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import tomli_w

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.codec.types import TOKEN
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.signer.moving import move_key
from tests.e2e.network import DEADLINE_S, Network, checks, eventually, run_cli, start_signer
from tests.reliability.watch import Watch

INITIAL_STAKE = 5_000_000
BONDED = 4 * TOKEN


@pytest.fixture(scope="module")
def network(start: Callable[..., Network]) -> Iterator[Network]:
    """A network with more rounds than any test waits for; at the end everything is checked."""
    network = start("--rounds", "1000", "--epochs", "1", "--samples", "400")
    yield network
    network.down()
    report = network.report(exit_code=4)
    assert {name for name, holds in checks(report).items() if not holds} == {"rounds"}, "only the task isn't done"
    for line in report["balances"]:
        began_with = line["before"] or INITIAL_STAKE - line["stake"]
        assert line["after"] == began_with + line["earned"], line


def test_learning_goes_on_after_a_restart(network: Network) -> None:
    first, *_, last = network.testnet.nodes
    eventually("a round is settled", lambda: settled(network, first) >= 1)
    found = json.loads(run_cli("chain", "upgrade", "status", "--home", str(network.testnet.home(first).root), "--json"))
    assert (found["edition"], [entry["knows_latest"] for entry in found["validators"]]) == (LATEST_EDITION, [True] * 4)

    before = settled(network, first)
    network.down(last)
    network.up(last)
    eventually("the restarted node settles rounds", lambda: settled(network, last) > before + 1)


def test_a_follower_killed_in_the_middle_of_a_round_catches_up_and_earns_again(network: Network) -> None:
    names = network.accounts()
    status = eventually("a round is on its way", lambda: in_phase(network, "commit"))
    victim = next(name for account, name in names.items() if account != status["aggregator"] and name != "node0")
    number, pid = status["round"], network.pids()[victim]

    network.kill(victim)

    eventually("the others settle that round without it", lambda: settled(network, "node0") >= number)
    network.up(victim)
    assert network.pids()[victim] != pid
    eventually("it is paid for a later round", lambda: is_paid(network, victim, after=number + 1))


def test_a_round_settles_although_its_aggregator_is_killed_before_it_aggregates(network: Network) -> None:
    while aggregator_is_quicker_than_its_end(network):
        pass


def aggregator_is_quicker_than_its_end(network: Network) -> bool:
    """Kill a round's aggregator and have it settled; whether the killed one has aggregated it nevertheless."""
    names = network.accounts()
    status = eventually("a round waits for its aggregator", lambda: in_phase(network, "available"))
    number, victim = status["round"], names[status["aggregator"]]

    network.kill(victim)

    survivor = next(name for name in names.values() if name != victim)
    eventually("the round settles without its aggregator", lambda: settled(network, survivor) >= number)
    with network.client(survivor) as client:
        found = client.call("round", number=str(number))
    network.up(victim)
    eventually("it is paid for a later round", lambda: is_paid(network, victim, after=number))
    return names[found["aggregator"]] == victim


def test_a_validator_signs_on_and_nothing_twice_after_its_signer_was_killed_and_put_back_from_a_backup(
    network: Network, short_path: Path
) -> None:
    node, signer = network.testnet.home("node3"), Home(short_path)
    network.down("node3")
    move_key(node, signer)
    with Watch((*network.testnet.homes, signer)) as watch:

        def follow(blocks: int) -> None:
            height = watch.top() + blocks
            watch.wait(f"node3 has block {height}", lambda: watch.height("node3") >= height, DEADLINE_S)

        def vote(blocks: int) -> None:
            height = watch.top() + blocks
            watch.wait(f"node3 votes on block {height}", lambda: watch.voted("node3") >= height, DEADLINE_S)

        network.up("node3")
        follow(1)
        process = start_signer(signer)
        vote(1)
        backup = signer.signer_wal.read_bytes()
        vote(2)
        os.kill(process, signal.SIGKILL)
        follow(2)
        signer.signer_wal.write_bytes(backup)
        process = start_signer(signer)
        vote(2)
        network.down("node3")
        os.kill(process, signal.SIGTERM)
        assert watch.evidence == []
    shutil.copy(signer.account_key_file, node.account_key_file)
    network.up("node3")


def test_a_late_joiner_catches_up_earns_bonds_and_votes(network: Network) -> None:
    name = add(network)

    eventually("the late joiner earns", lambda: is_paid(network, name, after=0))
    home = str(network.testnet.home(name).root)
    run_cli("validator", "bond", str(BONDED // TOKEN), "--home", home)
    own = json.loads(run_cli("validator", "show", "--home", home, "--json"))
    assert (own["standing"], own["stake"]) == ("active", BONDED)
    eventually("the late joiner signs a block", lambda: has_signed(network, "node0", own["index"]))
    joined = network.status(name)
    assert joined is not None
    assert (joined["is_admitted"], joined["stake"], joined["standing"]) == (True, BONDED, "active")
    assert joined["balance"] > INITIAL_STAKE - BONDED


def test_a_stopped_network_goes_on_where_it_was_with_a_node_that_joins_by_state(network: Network) -> None:
    network.down()
    network.down()
    stopped = network.statuses()
    assert {line["pid"] for line in stopped.values()} == {None}
    source = str(network.testnet.home("node0").root)
    made = json.loads(run_cli("snapshot", "create", "--home", source, "--json"))
    run_cli("testnet", "add", str(network.directory))
    home = network.testnet.homes[-1]
    settings = load_configuration(home).model_dump(mode="json")
    settings["sync"]["state_sync"] = f"{made['height']}:{made['block']}"
    home.configuration_file.write_text(tomli_w.dumps(settings), encoding="utf-8")

    network.up()
    network.up()

    eventually("the node that joined earns", lambda: is_paid(network, home.root.name, after=0))
    for name, line in stopped.items():
        with network.client(name) as client:
            block = client.call("block", reference=line["height"])
        assert (block["id"], block["state_root"]) == (line["head"], line["state_root"])
    status = network.status(home.root.name)
    assert status is not None
    assert status["base"] == made["height"]
    where = ("--home", str(home.root))
    assert f"starts from a snapshot at height {made['height']}" in run_cli("chain", "verify", *where)
    assert json.loads(run_cli("snapshot", "list", *where, "--json"))[0] == made


def add(network: Network) -> str:
    """Add a node to a running network; its name."""
    run_cli("testnet", "add", str(network.directory))
    return network.testnet.nodes[-1]


def settled(network: Network, name: str) -> int:
    """Learning rounds that a node has settled; none while it doesn't answer."""
    status = network.status(name)
    return 0 if status is None else int(status["settled_rounds"])


def in_phase(network: Network, phase: str) -> dict[str, Any] | None:
    """The status of the first node while a learning round, not the first one, is in a phase for the first time."""
    status = network.status("node0")
    is_there = status is not None and status["phase"] == phase and status["attempt"] == 0 and status["round"] > 1
    return status if is_there else None


def has_signed(network: Network, name: str, index: int) -> bool:
    """Whether the validator with this index signed one of the last blocks, as a running node sees it."""
    with network.client(name) as client:
        blocks = [client.call("block", reference=str(line["height"])) for line in client.call("blockchain", count=10)]
    return any(index in {entry["index"] for entry in block["commit"]["signatures"]} for block in blocks)


def is_paid(network: Network, name: str, *, after: int) -> bool:
    """Whether a running node was paid in a learning round with a higher number, as it sees the chain itself."""
    status = network.status(name)
    if status is None or status["settled_rounds"] <= after:
        return False
    with network.client(name) as client:
        rewards = client.call("rewards")
    nets = {client["account"]: client["net"] for client in rewards["clients"]}
    return bool(rewards["number"] > after and nets.get(status["account"], 0) > 0)

"""Somebody with a node, a file and tokens orders a model from strangers, who learn something else beside it."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.consensus.codec.types import TOKEN
from bflnode.fl.data.samples import Inputs, Labels
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import logits
from tests.e2e.network import Network, eventually, run_cli

Start = Callable[..., Network]

COLOURS = ("red", "green", "blue")

PARTICIPANTS = ("node0", "node1", "node4")
"""Two validators and a newcomer: who has data for the order."""

REQUESTER = "node5"

GRANT = 5 * TOKEN
"""What a newcomer has from the start."""

ROUNDS = 2

ORDER = f"""
name = "colours"
architecture = "mlp/3x5x4/3"
classes = ["red", "green", "blue"]
rounds = {ROUNDS}
reward = 0.5
participants = {len(PARTICIPANTS)}
pay = "shapley"
validation = "validation.npz"

[training]
epochs = 20
learning_rate = 0.01
"""


def pictures(samples: int, seed: int) -> tuple[Inputs, Labels]:
    """Noisy pictures of one colour each."""
    generator = np.random.default_rng(seed)
    labels = np.arange(samples, dtype=np.int64) % len(COLOURS)
    inputs = generator.random((samples, 3, 5, 4), dtype=np.float32) / 2
    inputs[np.arange(samples), labels] += 0.4
    return inputs, labels


def task_of(network: Network, name: str) -> dict[str, Any]:
    """The ordered task, as a running node has it."""
    with network.client(name) as client:
        found: dict[str, Any] = client.call("task", reference="colours")
    return found


def ordered(start: Start, folder: Path, order: str) -> Network:
    """A network that learns digits, and has accepted an order of somebody who went offline before it was learnt."""
    network = start("--rounds", "1000", "--epochs", "1", "--samples", "400")
    for _ in (PARTICIPANTS[-1], REQUESTER):
        network.cli("testnet", "add", str(network.directory))
    *earlier, last = PARTICIPANTS
    give_pictures(network, folder, *earlier)
    (folder / "order.toml").write_text(order, encoding="utf-8")
    # Who leaves before its first model is waited for until the deadline.
    eventually("the requester has earned", lambda: (s := network.status(REQUESTER)) and s["balance"] > GRANT)
    published = json.loads(
        run_cli("task", "publish", str(folder / "order.toml"), "--yes", "--json", "--home", home(network, REQUESTER))
    )
    assert published["task"]["status"] != "proposed", "validators have accepted it"
    network.down(REQUESTER)
    give_pictures(network, folder, last)
    return network


def give_pictures(network: Network, folder: Path, *names: str) -> None:
    """Give nodes data of their own for the order."""
    for name in names:
        save_pictures(folder / f"{name}.npz", 60, seed=PARTICIPANTS.index(name))
        run_cli(*add_pictures(folder / f"{name}.npz"), "--home", home(network, name))


def save_pictures(file: Path, samples: int, seed: int) -> None:
    inputs, labels = pictures(samples, seed)
    np.savez(file, x=inputs, y=labels)


def add_pictures(file: Path) -> tuple[str, ...]:
    return ("data", "add", "pictures", str(file), "--classes", ",".join(COLOURS))


def home(network: Network, name: str) -> str:
    return str(network.testnet.home(name).root)


def is_in(network: Network, status: str) -> bool:
    return task_of(network, "node0")["status"] == status


def test_a_model_is_ordered_from_strangers_learnt_valued_paid_and_checked_offline(start: Start, tmp_path: Path) -> None:
    """The requester is away from acceptance until the models are to be valued, and a possible aggregator is killed."""
    save_pictures(tmp_path / "validation.npz", 90, seed=50)
    network = ordered(start, tmp_path, ORDER)
    network.kill("node3")
    eventually("the task has learned", lambda: is_in(network, "valuing"))
    assert task_of(network, "node0")["valuing"] == "unseal"

    network.up("node3")
    network.up(REQUESTER)
    eventually("the models are valued", lambda: is_in(network, "done"))
    accounts, found = network.accounts(), task_of(network, "node2")
    assert (found["valuing"], found["escrow"]) == ("done", 0)
    assert sorted(accounts[entry["account"]] for entry in found["participants"]) == list(PARTICIPANTS)

    model, genesis = tmp_path / "colours.safetensors", network.directory / "genesis.json"
    result = json.loads(run_cli("task", "result", "-o", str(model), "--json", "--home", home(network, REQUESTER)))
    network.down()
    checked = json.loads(
        run_cli("proof", "check", result["proof"], "--genesis", str(genesis), "--model", str(model), "--json")
    )
    assert (checked["proven"]["task"], checked["proven"]["round"]) == (found["id"], ROUNDS)
    assert accounts[checked["proven"]["requester"]] == REQUESTER
    inputs, labels = pictures(300, seed=99)
    predicted = logits(architecture("mlp/3x5x4/3").load(model.read_bytes()), inputs).argmax(axis=1)
    assert (predicted == labels).mean() > 0.9
    audited = json.loads(run_cli("reward", "audit", "--json", "--home", home(network, "node0")))
    verified = json.loads(run_cli("chain", "verify", "--reexecute", "--json", "--home", home(network, "node1")))
    assert (audited["fault"], verified["fault"]) == (None, None)

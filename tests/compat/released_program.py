"""A program that follows the user docs: `python released_program.py FOLDER`.

It makes a network, follows it over JSON-RPC, sends tokens, takes a model home, and runs an experiment with a method of
its own; whatever isn't as its documentation said ends it with a traceback. The last line is JSON with what it found.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import numpy as np
import torch

from bflnode.datasets import load_shard
from bflnode.models import architecture

FOLDER = Path(sys.argv[1])
NET = FOLDER / "net"
BFLNODE = (sys.executable, "-m", "bflnode.node.cli")

METHOD = '''
from dataclasses import dataclass

from bflnode.methods import AggregationInput, AggregationResult, ClientContext, FedAvg, Update, merged, same_for_all


@dataclass(frozen=True, kw_only=True)
class Halves(FedAvg):
    """Sends half of the tensors, another half each round."""

    name = "halves"
    source = "an example"
    first: int = 0

    def train(self, local: ClientContext) -> Update:
        update = super().train(local)
        turn = (local.round + self.first) % 2
        sent = {name: tensor for place, (name, tensor) in enumerate(sorted(update.sent.items())) if place % 2 == turn}
        return Update(sent=sent, kept={}, model=update.model, loss=update.loss)

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        mean = gathered.combined([0] * len(gathered.sent))[0]
        return same_for_all(gathered, merged(gathered.sent[0].received, mean))
'''

EXPERIMENT = """
name = "mine"
rounds = 2
clients = 3

[data]
samples = 300

[training]
epochs = 1

[[methods]]
name = "halves"
first = 1
"""


def bflnode(*arguments: object) -> str:
    """Run a verb; its standard output."""
    return subprocess.run([*BFLNODE, *map(str, arguments)], check=True, stdout=subprocess.PIPE, text=True).stdout


def ask(url: str, method: str, **params: object) -> Any:
    """A method's result."""
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
    request = Request(url, body, {"Content-Type": "application/json"})
    with build_opener(ProxyHandler({})).open(request) as response:
        return json.load(response)["result"]


def follow_a_network() -> dict[str, Any]:
    """Learn for two rounds, pay somebody, and read what was paid."""
    url = json.loads((NET / "node0" / "run" / "node.json").read_text())["rpc"]
    while ask(url, "status")["settled_rounds"] < 2:
        time.sleep(0.1)
    for settled in ask(url, "rounds"):
        rewards = ask(url, "rewards", number=settled["number"], task="digits")
        assert rewards["paid"] == rewards["reward"] == settled["reward"]
        assert sum(settled["clusters"]) == settled["included"] == 2
    reward = ask(url, "reward", number="1")
    assert reward["matches_formula"]
    assert reward["balance_after"] - reward["balance_before"] == reward["net"] + reward["aggregator_income"]

    other = json.loads(bflnode("keys", "--home", NET / "node1", "--json"))["account"]
    before = ask(url, "account", reference=other)["balance"]
    sent = json.loads(bflnode("transfer", "--home", NET / "node0", "--to", other, "--amount", "0.25", "--json"))
    assert ask(url, "tx", reference=sent["id"])["body"]["amount"] == 250_000
    assert ask(url, "account", reference=other)["balance"] - before == 250_000
    return {"height": sent["height"], "account": other}


def take_a_model() -> float:
    """The accuracy of the network's model as torch has it."""
    model = json.loads(bflnode("model", "get", "--home", NET / "node0", "-o", FOLDER / "mine.safetensors", "--json"))
    module = architecture(model["architecture"]).load((FOLDER / "mine.safetensors").read_bytes())
    test = load_shard(NET / "node0" / "data" / "shard.npz").test
    with torch.no_grad():
        inputs = torch.from_numpy(test.inputs)
        predicted = module(inputs / 255 if inputs.dtype == torch.uint8 else inputs).argmax(dim=1).numpy()
    return float(np.mean(predicted == test.labels))


def begin_an_experiment() -> subprocess.Popen[str]:
    """Compare a method of this program, which is an installed package, while the network learns."""
    package, listed = FOLDER / "site" / "my_package", FOLDER / "site" / "my_package-1.dist-info"
    package.mkdir(parents=True)
    listed.mkdir()
    (package / "__init__.py").write_text(METHOD)
    (listed / "METADATA").write_text("Metadata-Version: 2.1\nName: my-package\nVersion: 1\n")
    (listed / "entry_points.txt").write_text("[bflnode.methods]\nhalves = my_package:Halves\n")
    (FOLDER / "mine.toml").write_text(EXPERIMENT)
    paths = os.pathsep.join(filter(None, [str(package.parent), os.environ.get("PYTHONPATH")]))
    command = [*BFLNODE, "experiment", "run", str(FOLDER / "mine.toml"), "-o", str(FOLDER / "mine"), "--json"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | {"PYTHONPATH": paths})


def main() -> None:
    """Do all of it."""
    experiment = begin_an_experiment()
    bflnode("testnet", "init", "-v", 2, "--rounds", 2, "--learning-rate", 0.01, "--no-control", "-o", NET)
    bflnode("testnet", "up", NET)
    try:
        found = follow_a_network()
    finally:
        bflnode("testnet", "down", NET)
    assert found["account"] in (NET / "genesis.json").read_text()
    verified = json.loads(bflnode("chain", "verify", "--home", NET / "node0", "--json"))
    assert verified["is_valid"]
    assert verified["tip"] >= found["height"]
    compared = json.loads(experiment.communicate()[0])
    assert (FOLDER / "mine" / "rounds.csv").read_text().startswith("method,alpha,seed,round,")
    print(json.dumps({"accuracy": take_a_model(), "experiment": compared["state"]}))


if __name__ == "__main__":
    main()

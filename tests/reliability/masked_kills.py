"""`kill -9` of one node in each phase of a masked round, which must still end with the mean of the trained models.

Of three validators each is needed for every block, so the round cannot pass a phase while the victim is down.
"""

import os
import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from safetensors.numpy import load, load_file

from bflnode.consensus.chain.specification import Weighting
from bflnode.consensus.state.tables import SETTLED, all_tasks, running_rounds
from bflnode.node import daemon
from bflnode.node.config.home import Home
from bflnode.node.duties.runner import DutyRunner
from bflnode.node.privacy.held import HeldFiles, own_model_path
from bflnode.node.privacy.ledger import Event, PrivacyLedger
from bflnode.node.privacy.outputs.masking import MaskingClient
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from tests.e2e.network import eventually
from tests.fork_server import fork_node, fork_server
from tests.node.command_line import read
from tests.waiting import DEADLINE_S

POINTS = ("COMMIT", "hold", "key", "REVEAL", "mask", "AVAILABLE", "release", "AGGREGATE", "ATTEST")
"""The beginning of each phase, and the end of each step of `MaskingClient`."""

TOLERANCE = 1e-6


@dataclass(frozen=True, slots=True)
class Outcome:
    """The points at which the node was killed, and the output's largest difference from the unmasked mean."""

    points: tuple[str, ...]
    error: float
    verdict: str


def main(arguments: Sequence[str]) -> int:
    """Run a node that kills itself at a point; with an empty point it runs normally."""
    point, home = arguments
    owner, name = (MaskingClient, point) if point.islower() else (DutyRunner, "_owed")
    original = getattr(owner, name)

    def then_die(self, *given):
        result = original(self, *given)
        if point.islower() or any(one.phase.name == point for one in running_rounds(self._chain.tree)):
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(owner, name, then_die)
    return daemon.main([home])


def run(directory: Path, *, seed: int, say: Callable[[str], None]) -> Outcome:
    agreed = {"secure_aggregation": True}
    options = TestnetOptions(validators=3, rounds=1, epochs=1, samples=400, seed=seed, control=False, agreed=agreed)
    testnet = make_testnet(directory, options)
    victim, *others = testnet.homes

    def start(home: Home, point: str = ""):
        return fork_node(fork_server().client, home, f"{__name__}:main", point)

    try:
        for home in others:
            start(home)
        for point in POINTS:
            assert start(victim, point).wait(DEADLINE_S) == -signal.SIGKILL, f"the node did not reach {point}"
            say(f"killed at {point}")
        start(victim)
        held = [HeldFiles(home).folder for home in testnet.homes]
        eventually("the round has ended", lambda: not any(any(folder.iterdir()) for folder in held), DEADLINE_S)
    finally:
        processes.down(testnet)
    events = [entry.event for entry in PrivacyLedger(victim.privacy_ledger).entries() if entry.round]
    assert events == [Event.MODEL, Event.MASKED], f"the victim trained or released again: {events}"
    [checked] = read("chain", "verify", "--reexecute", "--home", victim.root)["reexecution"]
    assert checked["reexecuted"] == 1, checked
    error = error_of_last_round(testnet.homes)
    assert error < TOLERANCE, f"the output differs from the unmasked mean by {error}"
    return Outcome(POINTS, error, "the task finished, and its sum was re-executed")


def error_of_last_round(homes: Sequence[Home]) -> float:
    """Compare a stopped network's last output with plain FedAvg of the models that stayed in the homes."""
    with ChainStore.open(homes[0].chain) as store:
        state = store.load_state()
    task, blobs = all_tasks(state)[-1], BlobStore(homes[0].blobs)
    settled = [one for _, one in SETTLED.scan(state, task.id)][-1]
    trained = {home.load_account(): load_file(own_model_path(home, task.id)) for home in homes}
    weights = [one.samples if task.specification.weighting is Weighting.SAMPLES else 1 for one in settled.clients]
    base, errors = load(blobs.get(settled.clients[0].base)), []
    for name, output in load(blobs.get(settled.aggregation.outputs[-1])).items():
        mean = np.average([trained[one.account][name] for one in settled.clients], axis=0, weights=weights)
        errors.append(np.abs(base[name] + task.specification.step_permille / 1000 * (mean - base[name]) - output).max())
    return float(max(errors))


def table(outcome: Outcome) -> str:
    return f"killed at {', '.join(outcome.points)}; largest difference from the unmasked mean: {outcome.error:.2g}"

"""Real nodes in the working directory: a validator without data, its spare, three followers and a requester."""

import json
import os
import signal
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Body, TaskCancel, TaskPublish, sign_transaction
from bflnode.consensus.state.tables import running_rounds
from bflnode.node import daemon
from bflnode.node.cli.console.sending import hand_in
from bflnode.node.config.settings import change_settings
from bflnode.node.duties.runner import DutyRunner
from bflnode.node.queries.reader import connect
from bflnode.node.testnets.folder import free_ports
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.home_lock import running_pid
from tests.e2e.task_results.kinds import DICTIONARY, TABLE, save_data
from tests.e2e.test_first_year import account, ask, catch_up, decide, do, home
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.fork_server import Forked, fork_node, fork_server
from tests.node.command_line import read
from tests.waiting import eventually

SITES, REQUESTER = ("north", "south", "east"), "pharma"

WITNESS = "south"
"""The site that no event disturbs."""

PATIENCE_S = 120.0
"""Shorter than the tasks' deadlines, so a phase that waits for its deadline fails the test."""


def main(arguments: Sequence[str]) -> int:
    """Run a node that kills itself, before it acts, in the round and phase that the file `trap` names."""
    trap, owed = Path(arguments[0], "trap"), DutyRunner._owed
    os.environ["BFLNODE_ENCODERS"] = str(trap.parents[1] / "encoders")

    def die_or_go_on(self: DutyRunner, *given: Any) -> Any:
        reached = [[one.slot.number, one.phase] for one in running_rounds(self._chain.tree)]
        if reached and trap.exists() and max(reached) >= json.loads(trap.read_text()):
            trap.unlink()
            os.kill(os.getpid(), signal.SIGKILL)
        return owed(self, *given)

    DutyRunner._owed = die_or_go_on
    return daemon.main(arguments)


def wait(what: str, find: Callable[[], Any], patience_s: float = PATIENCE_S) -> Any:
    return eventually(what, find, patience_s, interval_s=0.2)


class Consortium:
    patience_s = PATIENCE_S

    def __init__(self) -> None:
        self.validator, self.spare = "hub", "spare"
        self.nodes: dict[str, Forked] = {}

    def found(self) -> None:
        members = (self.validator, self.spare, REQUESTER, *SITES)
        Path("dictionary.toml").write_text(DICTIONARY)
        agreed = f'name = "first"\nfounders = {json.dumps(members)}\nvalidators = ["hub"]\nreward = 3000\nrounds = 1\n'
        Path("network.toml").write_text(agreed + TABLE)
        ports = iter(free_ports(0, 2 * len(members)))
        for seed, name in enumerate(members):
            save_data(name, seed)
            data = f"--data table:{name}.csv" if name in SITES else ""
            do(name, f"init --network network.toml --name {name} {data} --port {next(ports)} --rpc-port {next(ports)}")
        read("found", "network.toml", *(f"{name}/{name}.member" for name in members), "-o", "genesis.json")
        for name in members:
            do(name, "join genesis.json --yes --approval manual")
            training = {"control": False, "epsilon": 100, "sandbox": False}
            change_settings(home(name), {"training": training, "storage": {"keep_rounds": 1}})
        self._add_datasets()
        self.start(*members)
        self.wait_for_end("first")
        do(WITNESS, f"transfer --to {account(REQUESTER)} --amount 100")
        peers = {name: ask(name, "status")["addresses"][0] for name in (self.validator, self.spare)}
        for name in members:
            change_settings(home(name), {"p2p": {"persistent_peers": [peers[one] for one in peers if one != name]}})
        self.stop(*members)
        self.start(self.validator, REQUESTER, *SITES)

    def _add_datasets(self) -> None:
        read("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", Path("bert").absolute()))
        tiny_recipe(Path("softmax"), features=4, classes=2)
        texts = "--encoder tiny/bert --text text --target topic --classes card,loan"
        for site in SITES:
            do(site, "data policy shard --privacy optional")
            do(site, f"data add points {site}-points.npz --privacy optional --disjoint")
            do(site, f"data add tickets {site}-tickets.csv {texts} --disjoint")
            do(site, "recipe add softmax --data points")

    def start(self, *names: str) -> None:
        for name in names:
            home(name).address_file.unlink(missing_ok=True)
            self.nodes[name] = fork_node(fork_server().client, home(name), f"{__name__}:main")
        wait(f"{names} run", lambda: all(home(name).address_file.exists() for name in names), self.patience_s)

    def stop(self, *names: str) -> None:
        for name in names:
            if running_pid(home(name).root):
                os.kill(self.nodes[name].process_id, signal.SIGTERM)
        for name in names:
            self.nodes.pop(name).wait(self.patience_s)

    def set_trap(self, name: str, number: int, phase: Phase) -> None:
        Path(name, "trap").write_text(json.dumps([number, phase]))

    def wait_for_death(self, name: str) -> None:
        assert self.nodes[name].wait(self.patience_s) == -signal.SIGKILL
        del self.nodes[name]

    def wait_for_task(self, task: str, holds: Callable[[Any], bool]) -> Any:
        with connect(WITNESS) as node:
            return wait(f"task {task} goes on", lambda: holds(found := node.task(task)) and found, self.patience_s)

    def wait_for_end(self, task: str) -> Any:
        found = self.wait_for_task(task, lambda found: found["status"] in ("done", "cancelled"))
        for name in self.nodes:
            catch_up(name, WITNESS)
        return found

    def recover(self) -> None:
        """Undo what a failed case has left, so that the next one can run."""
        for name in (self.validator, REQUESTER, *SITES):
            Path(name, "trap").unlink(missing_ok=True)
            if not running_pid(home(name).root):
                self.start(name)
        catch_up(REQUESTER, WITNESS)
        last = ask(REQUESTER, "task list")[-1]
        if last["status"] not in ("done", "cancelled"):
            do(WITNESS if last["requester"] == account(WITNESS) else REQUESTER, f"task cancel {last['id']}")
            self.wait_for_end(last["id"])

    def replace_validator(self, task: str) -> None:
        """The retired validator is switched off as soon as the new one has the outputs of the task's first round."""
        self.start(self.spare)
        actions = f"--add-validator {self.spare} --remove-validator {self.validator}"
        decide(actions, WITNESS, self.spare, self.validator, REQUESTER, "east")
        for name in self.nodes:
            catch_up(name, WITNESS)
        with connect(self.spare) as node:
            files = node.models(task=task, number="1")
        outputs = [bytes.fromhex(one["id"]) for one in files if one["kind"] in ("cluster", "solver-state")]
        blobs = BlobStore(home(self.spare).blobs, is_shared=True)
        wait("the new validator has the outputs", lambda: all(map(blobs.has, outputs)))
        self.stop(self.validator)
        self.validator, self.spare = self.spare, self.validator

    def end_other_tasks(self, count: int) -> None:
        """Publish and cancel tasks, three at a time."""
        first = home(self.validator).load_genesis().tasks[0]
        unmet = replace(first.specification, reward=0, name="other")
        for _ in range(0, count, 3):
            self._send([TaskCancel(task) for task in self._send([TaskPublish(unmet, first.terms)] * 3)])

    def _send(self, bodies: Sequence[Body]) -> list[Any]:
        sender = home(WITNESS)
        key, chain_id = sender.load_account_key(), sender.load_genesis().chain_id
        with connect(WITNESS) as node:
            first = node.account()["next_nonce"]
            signed = [sign_transaction(key, chain_id, body, nonce=nonce) for nonce, body in enumerate(bodies, first)]
            for one in signed:
                hand_in(node, one, wait=False)
            wait("they are final", lambda: node.account()["nonce"] >= first + len(signed))
        return [one.id for one in signed]

"""Hospitals with generated patient tables, founded through the command line."""

import json
import random
from dataclasses import replace

from bflnode.consensus.chain.task import Participant
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.owner.enrolment import register
from bflnode.node.owner.node_registration import registered_dataset
from bflnode.node.owner.overview import budget_json
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval
from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import read

SCHEMA = """
[schema]
target = "ill"
[schema.classes]
healthy = [0]
ill = [1]
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 140, scale = 20 }
"""


def patients(folder, name, count=200, visits=1):
    """A CSV file; the same name gives the same people, and a smaller count leaves out the last ones."""
    draw, lines = random.Random(name), ["patient,age,pulse,ill"]
    for number in range(count):
        age = draw.gauss(55, 10)
        lines += [f"{name}{number},{age:.3f},{draw.gauss(140, 20):.3f},{int(age > 55)}" for _ in range(visits)]
    path = folder / f"{name}.csv"
    path.write_text("\n".join(lines) + "\n")
    return path


def founded(folder, names=("north",), settings="rounds = 2", init=(), join=("--yes",), count=200):
    """Homes that run recipes without the sandbox. If they join here, they approve automatically unless told not to."""
    network, genesis, ports = folder / "network.toml", folder / "genesis.json", iter(free_ports(0, 2 * len(names)))
    network.write_text(f'name = "first"\nfounders = {json.dumps(names)}\n{settings}\n{SCHEMA}')
    for name in names:
        table = patients(folder, name, count)
        own = ("--name", name, "--data", table, "--port", next(ports), "--rpc-port", next(ports))
        read("init", "--home", folder / name, "--network", network, *own, *init)
        change_settings(Home(folder / name), {"training": {"sandbox": False}})
        if join and "--approval" not in init:
            change_settings(Home(folder / name), {"tasks": {"automatic": True}})
    read("found", network, *(folder / name / f"{name}.member" for name in names), "-o", genesis)
    for name in names if join else ():
        read("join", genesis, "--home", folder / name, *join)
    return [Home(folder / name) for name in names]


class Site:
    """A real home and gate; the test plays the chain."""

    def __init__(self, folder, **founding):
        self.folder = folder
        self.home, *_ = founded(folder, **founding)
        self.gate = Gate(DatasetStore(self.home))
        self.context = genesis_context(self.home, self.home.load_genesis())

    def command(self, *words):
        return read(*words, "--home", self.home.root)

    def publish(self, **terms):
        """Add a task like the founding one, with other terms; returns its number."""
        first, number = self.context.tasks[0], len(self.context.tasks)
        task = type(first)(bytes([number]) * 32, first.specification, replace(first.terms, **terms), b"r" * 32)
        self.context = replace(self.context, tasks=(*self.context.tasks, task))
        return number

    def task(self, number):
        return self.context.tasks[number]

    def change(self, number, **fields):
        tasks = list(self.context.tasks)
        tasks[number] = replace(tasks[number], **fields)
        self.context = replace(self.context, tasks=tuple(tasks))

    def register(self, number, name="shard"):
        body = register(self.gate, self.context, self.task(number), name, Approval.AUTOMATIC)
        entry = Participant(bytes(32), body.samples, body.histogram, body.data_commitment, bytes(32), 0, False, 0)
        self.change(number, participant=entry)
        return body

    def train(self, number, round_):
        task = self.task(number)
        registered_dataset(self.gate, self.context, task, lambda: bytes(32))
        plan = self.gate.plan_model(self.context, task, round_)
        self.gate.release(self.context, task, plan.entry)
        self.change(number, revealed=tuple(sorted({*task.revealed, round_})))
        return plan

    def budget(self, name=""):
        return budget_json(self.gate, self.context, name)

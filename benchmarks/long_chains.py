"""Measure whether a node's costs grow with the age of its chain.

`python -m benchmarks.long_chains rounds` runs one task on a real node after 65 and after 1,825 past tasks, and reports
the node's CPU time per round, without its workers. `python -m benchmarks.long_chains blocks` reports the size of the
chain store and the time to open it after 10,000 and 100,000 idle blocks. Histories consist of valid, signed blocks;
the models of past tasks are small files without weights.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import click

from bflnode.consensus.chain import transaction as bodies
from bflnode.consensus.chain.block import BlockCommit, CommitSignature, VoteKind, sign_vote
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import GenesisAccount, format_genesis
from bflnode.consensus.chain.terms import update_bytes
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import TOKEN, BlobId, Hash
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.ledger import build_block
from bflnode.consensus.rounds import duties as owed
from bflnode.consensus.store.tables import ACCOUNTS, TASKS, current_validators
from bflnode.consensus.store.workspace import BlockContext
from bflnode.consensus.validators.leaders import current_leader
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Synchronisation
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.guarantee import cost_of
from bflnode.node.runtime.disk_use import disk_use
from bflnode.node.state.chain import Chain
from bflnode.node.state.privacy_ledger import Approval, Event
from bflnode.node.state.recovery import open_chain
from bflnode.node.state.stored_chain import open_store
from bflnode.node.sync.snapshots import prune
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.snapshot_store import SnapshotStore
from tests.consensus.setups import make_keys, make_setup
from tests.node.privacy.sites import founded
from tests.node.stored_homes import home_with

REQUESTERS = [SecretKey(bytes([number + 1]) * 32) for number in range(8)]
"""Eight requesters fill all places for running rounds."""

SAMPLES = 200
WARM_UP_ROUNDS = 5
TIMEOUT_S = 600


class Writer:
    """Appends blocks to the chain of a stopped home."""

    def __init__(self, home: Home, validators: Sequence[SecretKey]) -> None:
        self.store, self._validators = open_store(home), validators
        self.state, height = self.store.load_state(), self.store.tip().height
        self._header, self._commit = self.store.header(height) if height else None, self.store.commit(height)

    def block(self, sent: Iterable[tuple[SecretKey, bodies.Body]] = ()) -> list[bodies.Transaction]:
        """Append a block with as many of these transactions as are valid."""
        genesis, state, tip = self.store.genesis, self.state, self.store.tip()
        signed: list[bodies.Transaction] = []
        for key, body in sent:
            account, nonce = ACCOUNTS.get(state, key.account), 0
            if account is not None and bodies.KINDS[type(body)] not in bodies.FREE_KINDS:
                earlier = (one for one in signed if one.sender == key.account and one.kind not in bodies.FREE_KINDS)
                nonce = account.nonce + sum(1 for _ in earlier)
            signed.append(bodies.sign_transaction(key, genesis.chain_id, body, nonce=nonce))
        height, voters = tip.height + 1, current_validators(state)
        context = BlockContext(height, 0, tip.time_ms + 1, current_leader(state, height, 0))
        block, done = build_block(genesis, state, self._header, context, last_commit=self._commit, candidates=signed)
        votes = {
            key.account: sign_vote(key, genesis.chain_id, VoteKind.PRECOMMIT, height, 0, block.id)
            for key in self._validators
        }
        signatures = (CommitSignature(index, votes[one].signature) for index, one in enumerate(voters.accounts))
        self._header, self._commit = block.header, BlockCommit(height, 0, block.id, tuple(signatures))
        self.store.append(block, self._commit, done.changes)
        state.apply(done.changes)
        return list(block.transactions)


class Past:
    """Plays tasks on a home's chain. If the home is their client, it gets their ledger entries and files too."""

    def __init__(self, home: Home, *, takes_part: bool) -> None:
        key = home.load_account_key()
        assert isinstance(key, SecretKey), "the key is in the home"
        self.writer, self._validator = Writer(home, [key]), key
        self._client = key if takes_part else REQUESTERS[0]
        self._datasets, self._blobs = DatasetStore.of(home), BlobStore(home.blobs)

    def order(self, rounds: int) -> bodies.TaskPublish:
        """A task like the founding one."""
        first = self.writer.store.genesis.tasks[0]
        assert first.terms is not None, "a founding task has terms"
        return bodies.TaskPublish(replace(first.specification, rounds=rounds, reward=1000 * rounds), first.terms)

    def play(self, count: int, rounds: int) -> None:
        """Finish the open tasks, and so many more."""
        state, genesis = self.writer.state, self.writer.store.genesis
        while count or open_tasks(state):
            publishers = [] if open_tasks(state) else (REQUESTERS * 2)[:count]
            count -= len(publishers)
            sent: list[tuple[SecretKey, bodies.Body]] = [(key, self.order(rounds)) for key in publishers]
            for key in {one.account: one for one in (self._validator, self._client)}.values():
                duties = owed.duties(genesis, state, key.account, has_credential=False, is_client=key is self._client)
                sent += [(key, self._answer(key, duty)) for duty in duties]
            if not self.writer.block(sent):
                raise click.ClickException("the past tasks do not go on")

    def _answer(self, key: SecretKey, duty: owed.Duty) -> bodies.Body:
        salt, chain_id = Hash(bytes(32)), self.writer.store.genesis.chain_id
        match duty:
            case owed.AcceptTask():
                return bodies.TaskAccept(duty.task)
            case owed.Register():
                classes = duty.specification.classes
                commitment = self._record(Event.REGISTRATION, duty.task, 0)
                return bodies.TaskRegister(duty.task, SAMPLES, (SAMPLES // classes,) * classes, commitment)
            case owed.Train():
                self._record(Event.MODEL, duty.slot.task, duty.slot.number)
                model = self._file("update", duty.slot)
                return bodies.Commit(duty.slot, bodies.model_commitment(chain_id, duty.slot, key.account, model, salt))
            case owed.RevealModel():
                task = TASKS.get(self.writer.state, duty.slot.task)
                assert task is not None, "a round has a task"
                size_bytes = update_bytes(task.specification, task.terms)
                return bodies.Reveal(duty.slot, self._file("update", duty.slot), size_bytes, salt)
            case owed.FetchAndVote():
                return bodies.Available(duty.slot, bitmap({0}, duty.clients))
            case owed.Aggregate():
                outputs = tuple(self._file(name, duty.slot) for name in ("cluster", "global"))
                return bodies.AggregateBody(duty.slot, b"", outputs, None)
            case owed.AttestTo():
                return bodies.Attest(duty.slot, duty.aggregation.transaction, bodies.Fault.NONE, bitmap(set(), 1))
        raise click.ClickException(f"unexpected duty {type(duty).__name__}")

    def _file(self, name: str, slot: bodies.Slot) -> BlobId:
        content = name.encode() + slot.to_bytes()
        is_stored = self._client is self._validator
        return self._blobs.put(content, is_durable=False) if is_stored else manifest_of([content]).id

    def _record(self, event: Event, task: Hash, number: int) -> Hash:
        """Write the entry that the home's gate would have written, and return the task's data commitment."""
        if self._client is not self._validator:
            return tagged_hash("benchmark", task)
        record, datasets = TASKS.get(self.writer.state, task), self._datasets
        assert record is not None, "a duty has a task"
        entry, whole = datasets.describe(event, FIRST), cost_of(record.terms, SAMPLES).models
        commitment = datasets.commitment(task, entry)
        entry = replace(entry, task=task.hex(), round=number, cost=whole / record.specification.rounds)
        if event is Event.REGISTRATION:
            facts = {"count": SAMPLES, "commitment": commitment.hex(), "approval": Approval.AUTOMATIC}
            entry = replace(entry, cost=0.0, reserved=whole, **facts)  # type: ignore[arg-type]  # fields of Entry
        with datasets.ledger.locked():
            datasets.ledger.append(entry)
        return commitment


def new_home(folder: Path, edition: int) -> Home:
    """The only founder of a network that learns from tables with differential privacy, with funded requesters."""
    [home] = founded(folder, settings='rounds = 1\nsolver = "gradient"')
    genesis = home.load_genesis()
    accounts = (*genesis.accounts, *(GenesisAccount(key.account, 10**4 * TOKEN) for key in REQUESTERS))
    accounts = tuple(sorted(accounts, key=lambda entry: entry.account))
    home.genesis_file.write_text(format_genesis(replace(genesis, accounts=accounts, edition=edition, members=())))
    shutil.rmtree(home.chain, ignore_errors=True)
    return home


def round_cpu_s(home: Home, task: Hash, rounds: int) -> list[float]:
    """Start a node, and take its CPU time between the beginnings of a task's rounds."""
    settings = {"TASKS__AUTOMATIC": "true", "TRAINING__EPSILON": "0", "TRAINING__CONTROL": "false"}
    environment = {**os.environ, **{f"BFLNODE_{name}": value for name, value in settings.items()}}
    command = [str(Path(sys.executable).with_name("bflnode")), "start", "--home", str(home.root)]
    log, used_s, deadline_s = home.root / "benchmark.log", [], time.monotonic() + TIMEOUT_S
    with log.open("w") as file, subprocess.Popen(command, env=environment, stdout=file, stderr=file) as node:
        try:
            for number in range(WARM_UP_ROUNDS, WARM_UP_ROUNDS + rounds + 1):
                while not (home.rounds / f"{task.hex()[:16]}-{number:06d}-0.json").exists():
                    if node.poll() is not None or time.monotonic() > deadline_s:
                        raise click.ClickException(f"the task does not run: {log.read_text()[-2000:]}")
                    time.sleep(0.02)
                fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
                used_s.append((int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"))
        finally:
            node.terminate()
    return [after - before for before, after in pairwise(used_s)]


@click.group()
def main() -> None:
    """Measure a node on chains of different ages."""


@main.command("rounds")
@click.option("--tasks", "ages", multiple=True, default=(65, 1825), help="Number of past tasks; repeatable.")
@click.option("--past-rounds", default=1, help="Rounds of each past task.")
@click.option("--rounds", default=20, help="Rounds to measure.")
@click.option("--edition", default=LATEST_EDITION, help="Edition of the chain; before 5 the state never shrinks.")
@click.option("--took-part", is_flag=True, help="The node was the client of all past tasks, not only their validator.")
def measure_rounds(ages: Sequence[int], past_rounds: int, rounds: int, edition: int, took_part: bool) -> None:
    """Node CPU time per round of a private task, by the number of past tasks."""
    means_s = []
    for age in ages:
        with tempfile.TemporaryDirectory() as folder:
            home = new_home(Path(folder), edition)
            past = Past(home, takes_part=took_part)
            with past.writer.store:
                past.play(age - 1, past_rounds)
                [order] = past.writer.block([(REQUESTERS[1], past.order(WARM_UP_ROUNDS + rounds + 1))])
            times_s = round_cpu_s(home, Hash(order.id), rounds)
        means_s.append(statistics.mean(times_s))
        figures = {"cpu_s": round(means_s[-1], 3), "deviation_s": round(statistics.stdev(times_s), 3)}
        figures["ratio"] = round(means_s[-1] / means_s[0], 2)
        click.echo(json.dumps({"past_tasks": age, "state_entries": len(past.writer.state), **figures}))


@main.command("blocks")
@click.option("--blocks", "heights", multiple=True, default=(10_000, 100_000), help="Chain length; repeatable.")
@click.option("--keep-blocks", default=5000, help="The setting storage.keep_blocks.")
@click.option("--snapshot-interval", default=1000, help="The setting sync.snapshot_interval.")
@click.option("--validators", default=4, help="Number of validators that sign each block.")
def measure_blocks(heights: Sequence[int], keep_blocks: int, snapshot_interval: int, validators: int) -> None:
    """Size of chain and snapshots, and CPU time to open and check them, by the number of idle blocks."""
    keys, settings = make_keys(validators), Synchronisation(snapshot_interval=snapshot_interval)
    genesis = make_setup(actors=validators, stakes=(10,) * validators, specifications=()).genesis(keys)
    with tempfile.TemporaryDirectory() as folder:
        home = home_with(Path(folder) / "home", genesis, keys[0])
        snapshots = SnapshotStore(home.snapshots)
        for height in sorted(heights):
            writer = Writer(home, keys)
            with writer.store as store:
                while store.tip().height < height:
                    writer.block()
                    if store.tip().height % settings.snapshot_interval == 0:
                        with store.freeze() as frozen:
                            snapshots.create(frozen.header, frozen.commit, frozen.entries())
                        prune(snapshots, store, settings.snapshots_kept, keep_blocks=keep_blocks)
            times_s = []
            for _ in range(9):
                started_s = time.process_time()
                with open_chain(home, keys[0].account) as store:
                    Chain(store)
                times_s.append(round(time.process_time() - started_s, 4))
            used = disk_use(home)
            figures = {"bytes": used["chain"]["bytes"] + used["snapshots"]["bytes"], "base": store.base}
            opening = {"open_cpu_s": statistics.median(times_s), "range_s": [min(times_s), max(times_s)]}
            click.echo(json.dumps({"blocks": height, **figures, **opening}))


if __name__ == "__main__":
    main()

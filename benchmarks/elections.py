"""Compare the aggregator elections `cacc`, `race` and `stake`, and the cost of a dead aggregator under each.

Run with `python benchmarks/elections.py --seeds 1,2,3`. Networks of real processes run one after the other, on the same
data and seeds. One node has full CPU priority and the others a low one. Late in the run the next aggregator is killed;
the longest AGGREGATE phase after that is the cost of its failure.

Recorded with six nodes, 14 rounds and seeds 1 and 2: the differences in accuracy, rewards and speed are no larger than
those between seeds. A node with ten times the CPU time of the others wins 27 % of the races; an equal share is 17 %.
"""

import json
import os
import shutil
import signal
import statistics
import sys
import tempfile
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.ledger import execute, genesis_state
from bflnode.consensus.store.tables import SETTLED
from bflnode.consensus.store.workspace import BlockContext, EventKind
from bflnode.node.config.home import Home
from bflnode.node.state.journal import Journal
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.chain_store import ChainStore

ELECTIONS = {
    "queue": {"consensus": "cacc"},
    "queue, edition 1": {"consensus": "cacc", "edition": 1},
    "race": {"consensus": "race"},
    "by stake": {"consensus": "stake"},
}
"""What is compared; the first edition's rules wait a whole phase for an aggregator."""

LOW_PRIORITY = 10
"""Of all nodes but the first: a tenth of the processor where both want it."""

RUN_DEADLINE_S = 900.0


@dataclass(frozen=True, slots=True)
class Measured:
    """One network.

    Attributes:
        rounds_a_minute: until the aggregator was killed, by header time.
        accuracy: mean on the clients' own test data after the last learning round.
        gini: of what the nodes earned, 0 where all earned alike.
        quickest: the quick node's share of the aggregations.
        death_s: the longest AGGREGATE after the next aggregator was killed.
    """

    election: str
    seed: int
    rounds_a_minute: float
    accuracy: float
    gini: float
    quickest: float
    death_s: float


def run(election: str, seed: int, options: dict[str, Any], folder: Path) -> Measured:
    """Make, run, disturb and stop one network."""
    chosen = TestnetOptions(**{**options, **ELECTIONS[election], "seed": seed, "control": False})
    testnet = make_testnet(folder, chosen)
    processes.ensure_launcher(testnet)
    last = chosen.rounds - 2
    try:
        processes.up(testnet)
        _slow_down(testnet.homes[1:])
        victim = processes.poll(lambda: _next_aggregator(testnet, last), RUN_DEADLINE_S)
        assert victim is not None, f"{folder} reaches learning round {last}"
        os.kill(victim, signal.SIGKILL)
        is_over = processes.poll(lambda: True if _is_over(testnet) else None, RUN_DEADLINE_S)
        assert is_over, f"{folder} goes on without the aggregator"
    finally:
        processes.down(testnet)
    rounds, aggregating_s = _read(testnet.homes[0])
    before = [settled for settled in rounds if settled.slot.number < last]
    passed_ms = before[-1].settled_header_ms - before[0].opened_header_ms
    quick = testnet.homes[0].load_account()
    return Measured(
        election=election,
        seed=seed,
        rounds_a_minute=60_000 * len(before) / passed_ms,
        accuracy=_accuracy(testnet, before[-1].slot.number),
        gini=_gini([_earned(before, home.load_account()) for home in testnet.homes]),
        quickest=Counter(_aggregator(settled) for settled in before)[quick] / len(before),
        death_s=max(seconds for number, seconds in aggregating_s.items() if number >= last),
    )


def _slow_down(homes: tuple[Home, ...]) -> None:
    """Give nodes, and what they have started, a low priority."""
    for home in homes:
        found = processes.status_of(home)
        trainer = ((found.status or {}).get("trainer") or {}).get("process_id")
        for pid in (found.pid, trainer):
            if pid is not None:
                os.setpriority(os.PRIO_PROCESS, pid, LOW_PRIORITY)


def _next_aggregator(testnet: Testnet, number: int) -> int | None:
    """The process that aggregates next, once a learning round trains; not the first node, which is read later."""
    seen = processes.status_of(testnet.homes[0]).status or {}
    if (seen.get("round") or 0) < number or seen.get("phase") != "commit":
        return None
    for home in testnet.homes[1:]:
        if home.load_account().hex() == str(seen["aggregator"])[:64]:
            return processes.status_of(home).pid
    return None


def _is_over(testnet: Testnet) -> bool:
    status = processes.status_of(testnet.homes[0]).status
    return status is not None and status["settled_rounds"] >= testnet.options.rounds


def _read(home: Home) -> tuple[list[SettledRound], dict[int, float]]:
    """The settled learning rounds of a stopped node, and how long each was in AGGREGATE, by number."""
    seconds: dict[int, float] = Counter()  # type: ignore[assignment]  # a Counter of seconds
    with ChainStore.open(home.chain) as store:
        genesis, tree, began_ms = store.genesis, genesis_state(store.genesis), 0
        for block in store.blocks(1, store.tip().height + 1):
            header = block.header
            context = BlockContext(header.height, header.round, header.time_ms, header.proposer)
            execution = execute(genesis, tree, context, block.transactions, block.last_commit)
            tree.apply(execution.changes)
            for event in execution.events:
                if event.kind is EventKind.PHASE_CHANGED and event.slot is not None:
                    if event.detail == "AGGREGATE":
                        began_ms = header.time_ms
                    elif event.detail == "ATTEST":
                        seconds[event.slot.number] += (header.time_ms - began_ms) / 1000
        settled = [record for _, record in SETTLED.scan(tree)]
    return settled, seconds


def _aggregator(settled: SettledRound) -> AccountId | None:
    return None if settled.aggregation is None else settled.aggregation.aggregator


def _earned(rounds: list[SettledRound], account: AccountId) -> int:
    """What an account got of the rewards of these rounds."""
    shares = sum(
        client.gross - client.fee for settled in rounds for client in settled.clients if client.account == account
    )
    return shares + sum(settled.aggregator_income for settled in rounds if _aggregator(settled) == account)


def _gini(amounts: list[int]) -> float:
    """Mean difference of all pairs, as a part of twice the mean."""
    differences = sum(abs(one - other) for one in amounts for other in amounts)
    return differences / (2 * len(amounts) * sum(amounts))


def _accuracy(testnet: Testnet, number: int) -> float:
    found = [entry for home in testnet.homes for entry in Journal(home.rounds).entries() if entry.number == number]
    return statistics.fmean(entry.post_accuracy for entry in found if entry.post_accuracy is not None)


def show(results: list[Measured]) -> None:
    """Print medians over the seeds, and in brackets the least and most."""
    table = Table(title="Elections of aggregators on this machine: median (least to most) over seeds")
    for heading in ("election", "rounds a minute", "accuracy", "Gini", "quick node aggregates", "a death costs"):
        table.add_column(heading, justify="right")
    for election in ELECTIONS:
        own = [result for result in results if result.election == election]
        if own:
            table.add_row(
                election,
                _spread([result.rounds_a_minute for result in own], ".0f"),
                _spread([result.accuracy for result in own], ".3f"),
                _spread([result.gini for result in own], ".3f"),
                _spread([result.quickest for result in own], ".0%"),
                _spread([result.death_s for result in own], ".1f") + " s",
            )
    Console(width=140).print(table)


def _spread(values: list[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


@click.command()
@click.option("--seeds", default="1,2,3", help="Seeds, with commas.")
@click.option("--validators", default=6, help="Nodes.")
@click.option("--rounds", default=14, help="Learning rounds.")
@click.option("--only", type=click.Choice(list(ELECTIONS)), multiple=True, help="Elections; default: all.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def main(seeds: str, only: tuple[str, ...], as_json: bool, **options: Any) -> None:
    """Run a network for each election and seed, one after the other, and compare."""
    results = []
    root = Path(tempfile.mkdtemp(prefix="bflnode-elections-"))
    try:
        for seed in map(int, seeds.split(",")):
            for number, election in enumerate(only or tuple(ELECTIONS)):
                click.echo(f"seed {seed}, {election} …", err=True)
                choices = {**options, "learning_rate_micro": 10_000}
                results.append(run(election, seed, choices, root / f"{seed}-{number}"))
    finally:
        shutil.rmtree(root)
    if as_json:
        json.dump([asdict(result) for result in results], sys.stdout, indent=2)
    else:
        show(results)


if __name__ == "__main__":
    main()

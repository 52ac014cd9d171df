"""The state that an old task leaves, the ledger's CPU time after many tasks, and the size of a continued genesis.

Run with `python benchmarks/archiving.py`. The tests' harness plays one private task; its records are then repeated
under other ids: the last 64 whole, the older ones as their summaries. One further task is played on each such state,
and its blocks are validated and applied again while the CPU time is measured. The states take turns in each repetition.
"""

import gc
import sys
import time
from copy import deepcopy
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from statistics import median

import click

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from bflnode.consensus.chain.genesis import default_parameters, format_genesis, parse_genesis
from bflnode.consensus.codec.types import TOKEN, Hash
from bflnode.consensus.ledger import validate_block
from bflnode.consensus.rounds.archiving import summary_of
from bflnode.consensus.store.archive import SUMMARIES, task_entries
from bflnode.consensus.store.tables import TASKS
from bflnode.consensus.store.task_tables import MAX_REMEMBERED_TASKS, OPEN_TASKS
from bflnode.consensus.store.tree import StateTree, StateView
from bflnode.node.founding.continued_genesis import continued_genesis
from bflnode.node.privacy.context import ContextReader
from bflnode.storage.chain_store import Tip
from tests.consensus.economy.contract_harness import network
from tests.consensus.harness import Harness
from tests.consensus.old_tasks import PRIVATE, archive_all, begin, finish, push_out


def play_task(harness: Harness, sites: int, rounds: int) -> None:
    """Run a private task with all sites to its end."""
    clients = {"clients_start": sites, "clients_min": sites, "clients_max": sites}
    begin(harness, PRIVATE, tuple(range(sites)), rounds=rounds, reward=TOKEN, **clients)
    finish(harness)


def copied(harness: Harness) -> Harness:
    """A chain that goes on independently."""
    return deepcopy(harness, {id(shared): shared for shared in (*harness.keys, *harness.blocks, *harness.events)})


def aged(played: Harness, tasks: int) -> Harness:
    """The chain as if its last task had been run so many times."""
    harness, task = copied(played), played.task
    view, index = StateView(harness.tree), OPEN_TASKS.get(played.tree)
    assert index is not None, "the chain has published tasks"
    entries, summary = list(task_entries(played.tree, task.id)), summary_of(played.tree, task)
    copies = [Hash(sha256(number.to_bytes(8)).digest()) for number in range(tasks - 1)]
    recent = (*copies[-(MAX_REMEMBERED_TASKS - 1) :], task.id)
    for number, other in enumerate(copies, index.published):
        TASKS.put(view, other, replace(task, id=other, number=number))
        if other in recent:
            for key, value in entries:
                view.put(key.replace(task.id, other), value.replace(task.id, other))
        else:
            SUMMARIES.put(view, other, summary)
    OPEN_TASKS.put(view, replace(index, ended=recent, published=index.published + len(copies)))
    harness.tree.apply(view.changes)
    return harness


def ledger_cpu_s(before: Harness, after: Harness) -> float:
    """The CPU time of validating and applying the blocks that `after` has beyond `before`."""
    tree, parent = StateTree(before.tree.entries()), before.header
    gc.collect()  # or the garbage of building this tree is charged to the blocks
    start_s = time.process_time()
    for block in after.blocks[before.height :]:
        tree.apply(validate_block(before.genesis, tree, parent, block).changes)
        parent = block.header
    return time.process_time() - start_s


def footprint(tree: StateTree, task: bytes = b"") -> str:
    """The entries of one task, or of the whole state."""
    sizes = [len(key) + len(value) for key, value in tree.entries() if task in key]
    return f"{len(sizes):,} entries, {sum(sizes):,} bytes"


def report_ledger(chains: dict[int, Harness], sites: int, rounds: int, repeats: int) -> None:
    """Print the ledger's CPU time per round for each age, and its ratio to that of the first."""
    later = {tasks: copied(chain) for tasks, chain in chains.items()}
    for chain in later.values():
        play_task(chain, sites, rounds)
        archive_all(chain)
    runs = [[ledger_cpu_s(chains[tasks], later[tasks]) / rounds for tasks in chains] for _ in range(repeats)]
    for at, (tasks, chain) in enumerate(chains.items()):
        ratios = [run[at] / run[0] for run in runs]
        click.echo(
            f"{tasks} past tasks: {footprint(chain.tree)}; {median(run[at] for run in runs):.3f} CPU s per round, "
            f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


def report_continuation(harness: Harness, tasks: int) -> None:
    """Print what it costs to compute a continued genesis, to read its file, and to find one site's past in it."""
    tip = Tip(harness.height, harness.blocks[-1].id, harness.now_ms, harness.tree.root)
    times_s = [time.process_time()]
    text = format_genesis(continued_genesis(harness.genesis, tip, harness.tree, [*map(harness.account, (0, 1))]))
    times_s.append(time.process_time())
    genesis = parse_genesis(text)
    times_s.append(time.process_time())
    views = ContextReader(genesis, harness.account(0)).read(StateTree()).tasks
    times_s.append(time.process_time())
    click.echo(
        f"continuation after {tasks} tasks: a file of {len(text):,} bytes, made in {times_s[1] - times_s[0]:.1f} CPU s "
        f"and read in {times_s[2] - times_s[1]:.1f}; a site finds its {sum(bool(view.revealed) for view in views)} "
        f"charges in {times_s[3] - times_s[2]:.1f}"
    )


@click.command()
@click.option("--sites", default=20, type=click.IntRange(4, 256), help="Clients of each task.")
@click.option("--rounds", default=10, type=click.IntRange(1, 100), help="Rounds of each task.")
@click.option("--tasks", default=(65, 1825), multiple=True, type=click.IntRange(65), help="Past tasks; repeatable.")
@click.option("--repeats", default=5, type=click.IntRange(1), help="Measurements of the ledger's CPU time.")
def main(sites: int, rounds: int, tasks: tuple[int, ...], repeats: int) -> None:
    """Measure what old tasks cost."""
    played = network(actors=sites, parameters={"copy_memory_rounds": default_parameters().copy_memory_rounds})
    played.registers = False
    play_task(played, sites, rounds)
    archived = copied(played)
    push_out(archived)
    archive_all(archived)
    click.echo(f"a task of {sites} sites and {rounds} rounds: {footprint(played.tree, played.task_id)}")
    click.echo(f"once archived: {footprint(archived.tree, played.task_id)}")
    chains = {count: aged(played, count) for count in tasks}
    report_ledger(chains, sites, rounds, repeats)
    report_continuation(chains[max(tasks)], max(tasks))


if __name__ == "__main__":
    main()

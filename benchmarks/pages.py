"""How long a node's pages take after many learning rounds of many clients, and what remembering its journal costs.

Run with `python benchmarks/pages.py`. The tests' harness plays two learning rounds; state, chain and journal then hold
the last one again and again under other numbers. What is measured is finding, describing and drawing, in one process
and without HTTP.
"""

import json
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path
from statistics import median
from typing import Any

import click

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from starlette.applications import Starlette
from starlette.routing import Route
from starlette.testclient import TestClient

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.store.tables import SETTLED, TASKS, settled_key
from bflnode.consensus.store.tree import StateView
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.node.pages.site import Pages
from bflnode.node.queries.dispatch import INSPECTIONS, bind
from bflnode.node.queries.inspector import Inspector, Sources
from bflnode.node.state.journal import Journal, RoundEntry
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import BLOCK, COMMIT, HEADER, ChainStore
from tests.consensus.harness import Harness
from tests.node.stored_homes import store_chain

PAGES = (
    "/",
    "/me",
    "/rounds",
    "/rounds/{round}",
    "/tasks",
    "/tasks/{task}",
    "/validators",
    "/accounts/{account}",
    "/blocks",
)

REPEATED = 9
"""Each page is asked for so many times, and the median counts."""

OF_RUNNING = {"version": "0", "peers": 0, "name": "node0", "privacy": None}
"""What a running node adds to its status, as far as pages show it."""


def lengthen(harness: Harness, store: ChainStore, rounds: int, blocks: int) -> None:
    """Repeat the last learning round and the last blocks under other numbers."""
    task, settled = harness.task, harness.settled(2)
    view = StateView(harness.tree)
    for number in range(3, rounds + 1):
        SETTLED.put(view, settled_key(task.id, number), replace(settled, slot=Slot(task.id, number, 0)))
    TASKS.put(view, task.id, replace(task, round=rounds + 1))
    harness.tree.apply(view.changes)
    tip = store.tip()
    last = [(store.block(height), store.commit(height).to_bytes()) for height in range(tip.height - 4, tip.height + 1)]
    with store._database.write_batch() as batch:
        for height in range(tip.height + 1, blocks + 1):
            block, commit = last[height % len(last)]
            again = replace(block, header=replace(block.header, height=height))
            for table, record in ((HEADER, again.header.to_bytes()), (BLOCK, again.encoded), (COMMIT, commit)):
                batch.put(table + height.to_bytes(8), record)
    store._tip = replace(tip, height=blocks)


def fill(journal: Path, task: str, rounds: int) -> None:
    """Write what a node notes in so many learning rounds."""
    journal.mkdir()
    measured = Evaluation(0.9, 0.3, 200, (0.9,) * 10, 0.99, 0.2)
    entry = RoundEntry(task, 1, 0, task, task, 0.8, 0.9, 0.1, 0.85, 0.8, 1.5, 0.0, measured, measured, measured)
    for number in range(1, rounds + 1):
        content = json.dumps(asdict(replace(entry, number=number)))
        (journal / f"{task[:16]}-{number:06d}-0.json").write_text(content)


def milliseconds(work: Callable[[], Any]) -> float:
    """Of the processor, that some work takes: other programs may want it as well."""
    began_s = time.process_time()
    work()
    return 1000 * (time.process_time() - began_s)


@click.command()
@click.option("--clients", default=64, show_default=True)
@click.option("--rounds", default=10_000, show_default=True)
@click.option("--blocks", default=100_000, show_default=True)
def main(clients: int, rounds: int, blocks: int) -> None:
    """Print milliseconds for each page, and what the journal takes."""
    harness = Harness(
        actors=clients, stakes=(10,) * clients, clients_min=clients, clients_max=clients, rounds=max(3, rounds + 1)
    )
    harness.register_all()
    harness.play_round()
    harness.play_round()
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        store_chain(harness, root / "chain")
        fill(root / "rounds", harness.task_id.hex(), rounds)
        with ChainStore.open(root / "chain") as store:
            lengthen(harness, store, rounds, blocks)
            journal = Journal(root / "rounds")
            inspector = Inspector(Sources(store, harness.tree, BlobStore(root / "blobs"), journal, harness.account(0)))

            async def ask(method: str, params: dict[str, Any]) -> Any:
                if method == "health":
                    return {"ready": True, "findings": []}
                found = INSPECTIONS[method](inspector, **bind(INSPECTIONS[method], params))
                return {**found, **OF_RUNNING} if method == "status" else found

            first_ms = milliseconds(Journal(journal.directory).entries)
            tracemalloc.start()
            journal.entries()
            size_mb = tracemalloc.get_traced_memory()[0] / 1e6
            tracemalloc.stop()
            click.echo(f"{'journal, first':<22}{first_ms:8.0f} ms, {size_mb:.1f} MB stay in memory")
            click.echo(f"{'status':<22}{median(milliseconds(inspector.status) for _ in range(REPEATED)):8.1f} ms")
            routes = [Route(path, page) for path, page in Pages(ask).routes().items()]
            with TestClient(Starlette(routes=routes), base_url="http://127.0.0.1") as client:
                for page in PAGES:
                    address = page.format(round=rounds, task=harness.task_id.hex(), account=harness.account(0).hex())
                    assert client.get(address).status_code == 200, address
                    taken = median(milliseconds(lambda at=address: client.get(at)) for _ in range(REPEATED))
                    click.echo(f"{page:<22}{taken:8.1f} ms")


if __name__ == "__main__":
    main()

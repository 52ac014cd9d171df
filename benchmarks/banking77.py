"""Runs examples/recipes/distilbert_lora.py at three sandboxed sites of an invited network, beside plain PyTorch.

    python -m benchmarks.banking77 FOLDER

FOLDER has Banking77 (Casanueva et al. 2020) as *train.csv and *test.csv, each with a column of texts and one of
intents. A random subset is dealt evenly to the sites. The requester's node is killed in round 2, and restarted.
PEFT then loads the adapter, which must reproduce each site's reported accuracy. Training alone and pooled use the
example's model, data code, batch size and total epochs. Needs pandas, transformers, peft and bubblewrap.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, chdir
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pandas as pd
import torch
from peft import PeftModel
from torch.utils.data import DataLoader
from transformers import AutoModelForSequenceClassification, DataCollatorWithPadding
from transformers.utils.hub import cached_file

from benchmarks.own_models import cpu_s
from benchmarks.result_tables import table
from bflnode.node.testnets.folder import free_ports
from bflnode.node.testnets.processes import poll
from bflnode.studies import connect

EXAMPLE = Path(__file__).resolve().parents[1] / "examples" / "recipes" / "distilbert_lora.py"
BASE = "distilbert/distilbert-base-uncased"
BFLNODE = str(Path(sys.executable).with_name("bflnode"))
SITES = ("north", "south", "east")
DEADLINE_S = 600


def write_sites(options: argparse.Namespace) -> None:
    """A folder for each site, and `pooled` with their training rows and all test rows of the chosen intents."""
    train, test = (pd.read_csv(file, header=0, names=["text", "label"]) for file in options.files)
    intents = train.label.drop_duplicates().sample(options.intents, random_state=options.seed).sort_values()
    intents.to_csv("intents.csv", index=False)
    for split, rows, count in (("train", train, options.train_rows), ("test", test, options.test_rows)):
        shuffled = rows[rows.label.isin(intents)].sample(frac=1, random_state=options.seed)
        dealt = shuffled[: count * len(SITES)]
        parts = {site: dealt[index :: len(SITES)] for index, site in enumerate(SITES)}
        for name, part in (parts | {"pooled": dealt if split == "train" else shuffled}).items():
            Path("data", name).mkdir(parents=True, exist_ok=True)
            part.to_csv(f"data/{name}/{split}.csv", index=False)


def command(site: str, *words: object) -> Any:
    line = [BFLNODE, *map(str, words), "--home", site, "--json"]
    done = subprocess.run(line, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(line)} has failed: {done.stdout}{done.stderr}")
    return json.loads(done.stdout)


class Network:
    """The node processes. North is the founder and the only validator."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}

    def found(self) -> None:
        port = free_ports(0, 1)[0]
        command("north", "found", "--name", "north", "--address", "127.0.0.1", "--host", "127.0.0.1", "--port", port)
        self._start("north")
        self._await_ready("north")
        for index, site in enumerate(SITES[1:], 1):
            command("north", "invite", site, "-o", f"{site}.invitation")
            self._start(site, "--join", f"{site}.invitation", "--yes", "--port", "0")
            for member in SITES[:index]:
                self._admit(member)
            self._await_ready(site)
        for site in SITES:
            command(site, "data", "add", "questions", f"folder:data/{site}")

    def kill_and_restart(self, site: str) -> None:
        self._nodes[site].kill()
        self._nodes[site].wait()
        print(f"Killed {site} with SIGKILL; restarting it", flush=True)
        self._start(site)

    def _start(self, site: str, *words: str) -> None:
        with Path(f"{site}.log").open("ab") as log:
            line = [BFLNODE, "start", "--home", site, "--rpc-port", "0", *words]
            self._nodes[site] = self._stack.enter_context(subprocess.Popen(line, stdout=log, stderr=log))
        self._stack.callback(self._nodes[site].terminate)

    def _admit(self, member: str) -> None:
        pending = poll(lambda: command(member, "decision", "list")["pending"] or None, DEADLINE_S)
        if pending is None:
            sys.exit(f"{member} has received no join request")
        command(member, "decision", "approve", pending[0]["code"], "--yes")

    def _await_ready(self, site: str) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while subprocess.run([BFLNODE, "health", "--home", site], capture_output=True, check=False).returncode:
            if self._nodes[site].poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{site} is not ready: {Path(f'{site}.log').read_text()}")
            time.sleep(2)


def federate(base_folder: Path) -> dict[str, float]:
    """Run the example while acting as the sites' owners. Returns each site's reported accuracy of the global model."""
    Path("base").symlink_to(base_folder)
    with ExitStack() as stack:
        network, is_killed = Network(stack), False
        network.found()
        program = stack.enter_context(subprocess.Popen([sys.executable, "train.py"], stderr=subprocess.PIPE, text=True))
        stack.callback(program.terminate)
        for line in program.stderr or ():
            print(line, end="", flush=True)
            if sent := re.match(r"Send (.+) to the sites", line):
                for site in SITES:
                    command(site, "recipe", "add", sent[1], "--data", "questions", "--sandbox-read", base_folder)
                for site in SITES:
                    command(site, "task", "approve", 0, "--data", "questions", "--yes")
            if ": round 2 of" in line and not is_killed:
                network.kill_and_restart("north")
                is_killed = True
        if program.wait() or not is_killed:
            sys.exit("the example has failed, or ended before the node was killed")
        results = {site: connect(site).training(0).wait(DEADLINE_S) for site in SITES}
        print(results["north"].clusters(), *(one.accuracy() for one in results.values()), sep="\n")
        print(f"CPU time so far, without ended sandboxes: {cpu_s(os.getpid()) + sum(os.times()[2:4]):.0f} s")
        return {site: one.accuracy().records[0]["global_equal"] for site, one in results.items()}


def batches(example: dict[str, Any], name: str, split: str) -> DataLoader[Any]:
    samples, collate = example["load_data"](Path("data", name), split), DataCollatorWithPadding(example["tokenizer"])
    return DataLoader(samples, example["settings"]["batch_size"], shuffle=split == "train", collate_fn=collate)


def train_plainly(example: dict[str, Any], name: str, seed: int) -> Any:
    torch.manual_seed(seed)
    model, loader = example["build_model"]().train(), batches(example, name, "train")
    optimiser = torch.optim.Adam(model.parameters())  # its default learning rate is a task's too
    for _ in range(example["settings"]["rounds"] * example["settings"]["epochs"]):
        for batch in loader:
            optimiser.zero_grad()
            model(**batch).loss.backward()
            optimiser.step()
    return model


def accuracy(model: Any, loader: DataLoader[Any]) -> float:
    model.eval()
    with torch.no_grad():
        hits = torch.cat([model(**batch).logits.argmax(1) == batch["labels"] for batch in loader])
    return hits.double().mean().item()


def measure(options: argparse.Namespace) -> None:
    write_sites(options)
    source = EXAMPLE.read_text().replace(BASE, options.base)
    Path("train.py").write_text(source)
    example: dict[str, Any] = {}
    exec(source.partition("\ntask = ")[0], example)  # noqa: S102 - its definitions, which download the tokenizer
    base = AutoModelForSequenceClassification.from_pretrained(options.base, num_labels=options.intents)
    reported = federate(Path(str(cached_file(options.base, "config.json"))).parent)

    loaded = PeftModel.from_pretrained(base, "adapter")
    found = {site: accuracy(loaded, batches(example, site, "test")) for site in SITES}
    print(table(("site", "reported", "PEFT"), [[one, f"{reported[one]:.4f}", f"{found[one]:.4f}"] for one in SITES]))
    began_s = time.process_time()
    test = batches(example, "pooled", "test")
    rows = [["federated", f"{accuracy(loaded, test):.4f}"]]
    for name in (*SITES, "pooled"):
        model = train_plainly(example, name, options.seed)
        rows.append([f"{name} alone" if name in SITES else name, f"{accuracy(model, test):.4f}"])
    print(table(("training", "accuracy on all test questions of these intents"), rows))
    print(f"CPU time of this comparison: {time.process_time() - began_s:.0f} s")
    if any(abs(reported[site] - found[site]) > 1e-4 for site in SITES):
        sys.exit("PEFT does not reproduce the reported accuracy")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--intents", type=int, default=10)
    parser.add_argument("--train-rows", type=int, default=100, help="per site")
    parser.add_argument("--test-rows", type=int, default=50, help="per site")
    parser.add_argument("--seed", type=int, default=0, help="for the subset and plain PyTorch; nodes use secret seeds")
    parser.add_argument("--base", default=BASE, help="another DistilBERT, by its name or absolute path")
    parser.add_argument("--keep", type=Path, help="a new folder in which the homes and the adapter are kept")
    options = parser.parse_args()
    options.files = [file for split in ("train", "test") for file in options.folder.resolve().glob(f"*{split}.csv")]
    if len(options.files) != 2:
        parser.error(f"{options.folder} must have one *train.csv and one *test.csv")
    os.environ.update(OMP_NUM_THREADS="1", BFLNODE_HOME="north", BFLNODE_TRAINING__CONTROL="false")
    torch.set_num_threads(1)
    if options.keep:
        options.keep.mkdir()
    with TemporaryDirectory() as scratch, chdir(options.keep or scratch):
        measure(options)


if __name__ == "__main__":
    main()

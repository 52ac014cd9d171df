"""Makes the "studies" archive: three sites that have used each kind of task that format 4 added.

`freeze.py` runs this with the packages and tests of the version to be frozen. North and south register automatically;
east approves each task.

    task        dataset     kind                                                state
    newton      shard       the founding task: Newton's method at epsilon 1     done
    odds        trial       logistic regression                                 done
    curves      trial       describe, with Kaplan-Meier curves                  done
    hazards     trial       Cox regression, with Kaplan-Meier curves            done
    costs       bills       linear regression                                   done
    masked      points      gradient steps under secure aggregation             done
    compressed  points      8-bit updates                                       done
    recipe      points      the recipe in sites/softmax                         done
    tickets     tickets     a head on the text encoder in encoders/             done
    again       trial       the same as "hazards"                               stopped after its first round
    shared      shard       Newton's method at epsilon 1 with shared noise      stopped before its last round

Follow-up in `trial` ends at day 365. A decision has added the member "pharma". North also has the dataset `visits`,
with a privacy unit and requesters. `sites/` has the sources and task files, `results/` the model files and proofs, and
`released.json` the release's JSON output for each stopped home. FOLDER stands for the archive's folder.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.client import connect
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import read, run

SITES = ("north", "south", "east")

ANALYSES = ("odds", "curves", "hazards", "costs")

PREDICTED = {
    "newton": "north.csv",
    "masked": "inputs.npz",
    "compressed": "inputs.npz",
    "tickets": "north-tickets.csv",
}
"""Tasks whose models predict, each with a file in `sites/`."""

MODELS = (*PREDICTED, "recipe")

MODEL_FILES = tuple(f"{task}.safetensors" for task in MODELS if task != "newton")
"""Written by `task result`, which serves published tasks only."""

TRUST = "--genesis FOLDER/genesis.json --trusting-period any"

UNFINISHED = ("again", "shared")

COMMANDS = ("status", "account", "chain head", "journal", "data list", "data report", "recipe list", "reward audit")
"""Recorded for each home."""

COMMANDS_OF_NORTH = (
    *("task list", "task pending", "decision list", "encoder list", "data policy visits", "model eval --task newton"),
    *(f"task show {task}" for task in (*ANALYSES, *MODELS, *UNFINISHED)),
    *(f"reward show --task {task}" for task in (*ANALYSES, *MODELS)),
    *(f"{command} --task {task}" for command in ("round 1", "model list") for task in ("newton", "odds", "compressed")),
    *(f"task result {task} --force -o FOLDER/{task}.proof" for task in ANALYSES),
    *(f"proof check FOLDER/results/{task}.proof {TRUST}" for task in ANALYSES),
    *(f"proof check FOLDER/results/{file}.proof --model FOLDER/results/{file} {TRUST}" for file in MODEL_FILES),
    *(f"model predict FOLDER/sites/{file} --task {task}" for task, file in PREDICTED.items()),
    "model predict FOLDER/sites/north.csv --task newton --no-prior",
)

DEADLINE_S = 120


def do(*arguments: object) -> None:
    """Run a command that must succeed."""
    result = run(*arguments)
    assert result.exit_code == 0, f"{arguments}: {result.output}"


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    """Wait for the nodes."""
    end = time.monotonic() + DEADLINE_S
    while not is_so():
        assert time.monotonic() < end, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.05)


def save_table(path: Path, **columns: Any) -> None:
    """Write columns of equal length as CSV."""
    rows = [tuple(columns), *zip(*columns.values(), strict=True)]
    path.write_text("".join(",".join(map(str, row)) + "\n" for row in rows))


def save_sources(folder: Path, site: str) -> None:
    """Synthetic data of one site, except for its founding table."""
    generator, rows = np.random.default_rng([1, SITES.index(site)]), 120
    age, arm = generator.normal(60, 10, rows).round(1), generator.choice(["drug", "placebo"], rows)
    days = np.ceil(generator.exponential(np.where(arm == "drug", 900, 500) * np.exp((60 - age) / 30))).astype(int)
    save_table(folder / f"{site}-trial.csv", age=age, arm=arm, days=days.clip(max=365), died=(days < 365).astype(int))
    age = generator.normal(60, 10, rows).round(1)
    save_table(folder / f"{site}-bills.csv", age=age, cost=generator.normal(100 + 3 * age, 20).round(2))
    labels = np.arange(60) % 2
    images = generator.normal(0.3 + 0.4 * labels[:, None, None], 0.2, (60, 2, 2)).clip(0, 1).astype(np.float32)
    np.savez(folder / f"{site}-points.npz", x=images, y=labels)
    texts = ["".join(generator.choice(list("xyz" if label else "abc"), 6)) for label in labels]
    save_table(folder / f"{site}-tickets.csv", text=texts, topic=np.where(labels, "loan", "card"))


def patients(seed: int, rows: int) -> dict[str, Any]:
    """Columns of the founding task's table, with a category and missing values."""
    generator = np.random.default_rng([2, seed])
    age, pulse, onset = generator.normal((55, 80, 55), (10, 12, 6), (rows, 3)).round(1).T
    return {
        "age": age,
        "pulse": [value if row % 10 else "" for row, value in enumerate(pulse)],
        "ward": generator.choice(["cardiology", "surgery", "other"], rows),
        "state": np.where(age > onset, "ill", "healthy"),
    }


def draft(table: Path, *options: str) -> str:
    """Draft a table's schema into a file beside it, and return its text."""
    path = table.with_suffix(".schema")
    do("data", "schema", table, *options, "-o", path)
    return path.read_text()


def found(folder: Path) -> dict[str, str]:
    """Make the network and its datasets; the settings of the tasks to publish, by name."""
    sites = folder.with_name("sites")
    sites.mkdir()
    for seed, site in enumerate(SITES):
        save_table(sites / f"{site}.csv", **patients(seed, 150))
    schema = draft(sites / "north.csv", "--target", "state")
    (sites / "north.schema").unlink()
    (sites / "network.toml").write_text(
        f'name = "newton"\nfounders = {json.dumps(SITES)}\nrounds = 2\nepsilon = 1\n{schema}'
    )
    do("testnet", "init", "-o", folder, "--sites", sites)
    sites = sites.rename(folder / "sites")
    for site in SITES:
        save_sources(sites, site)
    trial = draft(sites / "north-trial.csv", "--target", "died", "--time", "days", "--for-analysis")
    bills = draft(sites / "north-bills.csv", "--target", "cost", "--regression", "--for-analysis")
    do("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", folder.with_name("bert")))
    recipe = tiny_recipe(sites / "softmax", features=4, classes=2)
    for site in SITES:
        home = ("--home", folder / site)
        for name in ("trial", "bills"):
            options = ("--schema", sites / f"north-{name}.schema", "--disjoint", *["--exact"] * (site != "east"))
            do("data", "add", name, sites / f"{site}-{name}.csv", *options, *home)
        public = ("--privacy", "optional", "--disjoint", *home)
        do("data", "add", "points", sites / f"{site}-points.npz", *public)
        text = ("--encoder", "tiny/bert", "--text", "text", "--target", "topic", "--classes", "card,loan")
        do("data", "add", "tickets", sites / f"{site}-tickets.csv", *text, *public)
        do("data", "policy", "shard", "--peers", ",".join(SITES), *home)
        do("recipe", "add", recipe, "--data", "points", *home)
    with (folder / "east" / "config" / "config.toml").open("a") as settings:
        settings.write("\n[tasks]\nautomatic = false\n")
    points = 'architecture = "mlp/1x2x2/2"\nrounds = 2\ntraining.learning_rate = 0.02\n'
    return {
        "odds": f'analysis = "logistic"\n{trial}',
        "curves": f'analysis = "describe"\n{trial}',
        "hazards": f'analysis = "cox"\n{trial}',
        "costs": f'analysis = "linear"\n{bills}',
        "masked": f"secure_aggregation = true\n{points}",
        "compressed": f'compression = "int8"\n{points}',
        "recipe": 'recipe = "softmax"\nrounds = 2\n',
        "tickets": 'encoder = "tiny/bert"\ntext = "text"\ntarget = "topic"\nclasses = ["card", "loan"]\nrounds = 2\n',
        "again": f'analysis = "cox"\n{trial}',
        "shared": f"shared_noise = true\nepsilon = 1\nrounds = 4\n{schema}",
    }


def decide(folder: Path) -> None:
    """Add a member without a vote, and grant it tokens."""
    outsider, file = folder.with_name("pharma"), folder / "results" / "decision.json"
    do("init", "--home", outsider, "--genesis", folder / "genesis.json")
    member = ("--add-member", "pharma", read("keys", "show", "--home", outsider)["account"], 0)
    grant = ("--grant", "pharma", 5, "--retire-admission")
    do("decision", "draft", *member, *grant, "-o", file, "--home", folder / "north")
    for site in SITES:
        do("decision", "approve", file, "--yes", "--home", folder / site)
    do("decision", "apply", file, "--home", folder / "north")


def learn(folder: Path, tasks: dict[str, str]) -> None:
    """Run the tasks on the running network, and stop its nodes while the last two are unfinished."""
    south, east = ("--home", folder / "south"), ("--home", folder / "east")
    nodes = [connect(folder / site) for site in SITES]

    def publish(name: str) -> None:
        file = folder / "sites" / f"{name}.toml"
        file.write_text(f'name = "{name}"\nreward = 0.01\nparticipants = 3\nmin_participants = 3\n{tasks[name]}')
        do("task", "publish", file, "--yes", *south)
        wait_until(f"east can approve {name}", lambda: name in run("task", "pending", *east).stdout)

    def approve(name: str) -> None:
        do("task", "approve", name, *["--exact"] * tasks[name].startswith("analysis"), *east)

    def finish(name: str) -> None:
        wait_until(f"{name} is done", lambda: all(node.task(name)["status"] == "done" for node in nodes))
        suffix = "proof" if name in ANALYSES else "safetensors"
        if name != "newton":
            do("task", "result", name, "-o", folder / "results" / f"{name}.{suffix}", *south)

    do("task", "approve", "newton", *east)
    finish("newton")
    for name in tasks:
        publish(name)
        if name not in UNFINISHED:
            approve(name)
            finish(name)
        if name == "masked":
            decide(folder)
    processes = [node["pid"] for node in read("testnet", "status", folder)]
    for name in UNFINISHED:
        approve(name)
    wait_until("both have begun", lambda: all(nodes[0].rounds(name) for name in UNFINISHED))
    for process in processes:
        os.kill(process, signal.SIGTERM)


def record(folder: Path) -> None:
    """Write the stopped homes' output and exported models."""
    north = ("--home", folder / "north")
    save_table(folder / "sites" / "visits.csv", patient=[f"P{row // 3}" for row in range(90)], **patients(9, 90))
    np.savez(folder / "sites" / "inputs.npz", inputs=np.load(folder / "sites" / "north-points.npz")["x"][:8, None])
    policy = ("--unit", "patient", "--requesters", "north", "--privacy", "required", "--disjoint")
    do("data", "add", "visits", folder / "sites" / "visits.csv", *policy, *north)
    do("data", "report", "-o", folder / "results" / "report.json", *north)
    for task in MODELS:
        do("model", "get", "--task", task, "--described", "-o", folder / "results" / f"{task}.described", *north)

    def output(site: str, command: str) -> Any:
        home = () if command.startswith(("proof check", "encoder")) else ("--home", folder / site)
        return read(*command.replace("FOLDER", str(folder)).split(), *home)

    recorded = {site: {command: output(site, command) for command in COMMANDS} for site in SITES}
    recorded["north"] |= {command: output("north", command) for command in COMMANDS_OF_NORTH}
    with connect(folder / "north") as node:
        assert [len(node.rounds(name)) for name in UNFINISHED] in ([1, 1], [1, 2], [1, 3]), "stopped late: try again"
        recorded["rpc"] = {f"analysis {task}": node.analysis(task) for task in (*ANALYSES, "again")}
        recorded["rpc"] |= {f"manifest {task}": node.manifest(task) for task in ("recipe", "tickets")}
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))
    for task in ANALYSES:
        (folder / f"{task}.proof").unlink()


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    os.environ["BFLNODE_ENCODERS"] = str(folder / "encoders")
    os.environ["BFLNODE_EMBEDDINGS"] = str(folder.with_name("embeddings"))
    tasks = found(folder)
    (folder / "results").mkdir()
    do("testnet", "up", folder)
    try:
        learn(folder, tasks)
    finally:
        do("testnet", "down", folder)
    record(folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))

"""Makes the "consortium" archive: four sites that have used the features that format 5 added.

`freeze.py` runs this with the packages and tests of the version to be frozen. North, south and east validate, and west
is a follower. South publishes, and every site approves each task.

    task        dataset     kind                                                state
    splines     shard       the founding task: Newton's method at epsilon 1     archived
    plan        trial       Table 1, and Cox, logistic and Poisson regression   archived
    adam        points      FedAdam with `select`                               archived
    fillerN     -           64 tasks that push the above out of the state       cancelled
    counts      shard       describe at epsilon 1                               done
    forest      wards       boosted trees                                       done
    means       tickets     class means on the text encoder in encoders/        done
    again       trial       the same as "plan"                                  stopped in the middle
    grove       wards       the same as "forest"                                stopped in the middle
    yogi        points      FedYogi with `select`, under secure aggregation     stopped in the middle

`trial` is a registered table, from which north has withdrawn a patient. `sites/` has the sources and task files,
`results/` the model files and proofs, and `released.json` the release's JSON output for each stopped home.
"""

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.client import connect
from bflnode.node.config.home import Home
from tests.compat.studies import TRUST, do, draft, patients, save_table, wait_until
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.fl.recipes.tiny import tiny_recipe
from tests.node.command_line import read, run

SITES = ("north", "south", "east", "west")

ARCHIVED, DONE, UNFINISHED = ("splines", "plan", "adam"), ("counts", "forest", "means"), ("again", "grove", "yogi")

ANALYSES = ("plan", "counts")

PREDICTED = {"splines": "north.csv", "adam": "inputs.npz", "forest": "north-wards.csv", "means": "north-tickets.csv"}
"""Tasks whose models predict, each with a file in `sites/`."""

TRIAL_ROWS = 100

WITHDRAWN = "north-7"

CONSENT = {
    **dict.fromkeys(("plan", "again"), ("--exact", "--data", "trial")),
    **dict.fromkeys(("forest", "grove"), ("--exact", "--allow", "histograms", "--data", "wards")),
    **dict.fromkeys(("adam", "yogi"), ("--share-metrics",)),
}

PLAN = """schema = "north-trial.schema"
[[analyses]]
name = "baseline"
analysis = "describe"
columns = ["age"]
by = "arm"
[[analyses]]
name = "hazards"
analysis = "cox"
formula = "Surv(days, status == dead) ~ arm + age"
report_times = [100, 200, 300]
[[analyses]]
name = "odds"
analysis = "logistic"
formula = "status == dead ~ arm + spline(age, 50, 60, 70)"
errors = "robust"
[[analyses]]
name = "rates"
analysis = "poisson"
formula = "status == dead ~ arm"
offset = "log(days)"
"""

COMMANDS = ("status", "account", "chain head", "journal", "data list", "data report", "reward audit", "validator list")
"""Recorded for the validator north and the follower west."""

COMMANDS_OF_NORTH = (
    *("task list", "task pending", "decision list", "data policy trial", "model importance --task forest"),
    f"data withdraw {WITHDRAWN} north-8 --dry-run",
    "recipe diff FOLDER/sites/changed softmax",
    "decision add FOLDER/results/decision.json",
    *(f"task show {task}" for task in (*ARCHIVED, *DONE, *UNFINISHED)),
    *(f"reward show --task {task}" for task in (*ARCHIVED, *DONE)),
    *(f"task result {task} --force -o FOLDER/output/{task} --csv FOLDER/output" for task in ANALYSES),
    "task result adam --best --force -o FOLDER/output/adam",
    *(f"proof check FOLDER/results/{task} {TRUST}" for task in ANALYSES),
    *(f"proof check FOLDER/results/{task}.proof --model FOLDER/results/{task} {TRUST}" for task in ("adam", "forest")),
    *(f"model predict FOLDER/sites/{file} --task {task}" for task, file in PREDICTED.items()),
)


def save_sources(folder: Path, site: str) -> None:
    """Synthetic data of one site, except for its founding table."""
    generator, rows = np.random.default_rng([3, SITES.index(site)]), TRIAL_ROWS
    age, arm = generator.normal(60, 10, rows).round(1), generator.choice(["drug", "placebo"], rows)
    days = np.ceil(generator.exponential(np.where(arm == "drug", 700, 350) * np.exp((60 - age) / 30))).astype(int)
    outcome = {"days": days.clip(max=365), "status": np.where(days < 365, "dead", "alive")}
    people = [f"{site}-{row}" for row in range(rows)]
    save_table(folder / f"{site}-trial.csv", patient=people, age=age, arm=arm, **outcome)
    beds = generator.integers(10, 40, rows)
    load = np.where(beds + generator.normal(0, 5, rows) > 25, "high", "low")
    save_table(folder / f"{site}-wards.csv", size=np.array(["small", "medium", "large"])[beds // 10 - 1], load=load)
    labels = np.arange(120) % 2
    images = generator.normal(0.3 + 0.4 * labels[:, None, None], 0.2, (120, 2, 2)).clip(0, 1).astype(np.float32)
    np.savez(folder / f"{site}-points.npz", x=images, y=labels)
    np.savez(folder / "inputs.npz", inputs=images[:8, None])
    texts = ["".join(generator.choice(list("xyz" if label else "abc"), 6)) for label in labels[:40]]
    save_table(folder / f"{site}-tickets.csv", text=texts, topic=np.where(labels[:40], "loan", "card"))


def found(folder: Path) -> None:
    """Make the network with its founding task."""
    sites = folder.with_name("sites")
    sites.mkdir()
    for seed, site in enumerate(SITES):
        save_table(sites / f"{site}.csv", **patients(seed, 120))
    schema = draft(sites / "north.csv", "--target", "state")
    members = f"founders = {json.dumps(SITES)}\nvalidators = {json.dumps(SITES[:3])}\n"
    task = 'name = "splines"\narchitecture = "splines"\nrounds = 2\nepsilon = 1\nmin_participants = 4\n'
    (sites / "network.toml").write_text(members + task + schema)
    (sites / "north.schema").unlink()
    do("testnet", "init", "-o", folder, "--sites", sites)
    (sites / "north.schema").write_text(schema)
    sites.rename(folder / "sites")


def add_datasets(folder: Path) -> None:
    """Import each site's data, and withdraw a patient at north."""
    sites, north = folder / "sites", ("--home", folder / "north")
    for site in SITES:
        save_sources(sites, site)
    draft(sites / "north-trial.csv")
    draft(sites / "north-wards.csv")
    do("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", folder.with_name("bert")))
    options = {
        "trial.csv": ("--schema", sites / "north-trial.schema", "--unit", "patient"),
        "wards.csv": ("--schema", sites / "north-wards.schema", "--privacy", "optional"),
        "points.npz": ("--privacy", "optional"),
        "tickets.csv": ("--encoder", "tiny/bert", "--text", "text", "--target", "topic", "--classes", "card,loan"),
    }
    for site in SITES:
        for file, own in options.items():
            do("data", "add", Path(file).stem, sites / f"{site}-{file}", *own, "--disjoint", "--home", folder / site)
        with Home(folder / site).configuration_file.open("a") as settings:
            settings.write("\n[tasks]\nautomatic = false\n")
    do("data", "withdraw", WITHDRAWN, "--yes", *north)
    do("recipe", "add", tiny_recipe(sites / "softmax", features=4, classes=2), "--data", "points", *north)
    tiny_recipe(sites / "changed", features=4, classes=3)


def save_task_files(sites: Path) -> None:
    """Write a file for each published task."""
    points = 'architecture = "linear/1x2x2/2"\ntraining.learning_rate = 0.02\n'
    trees = 'schema = "north-wards.schema"\noutcome = "load"\narchitecture = "trees"\ndepth = 2\nrounds = 6'
    tasks = {
        "plan": PLAN,
        "adam": f'{points}rounds = 3\nserver_optimiser = "adam"\neta = 0.2\nselect = "accuracy"\npatience = 2',
        "counts": 'schema = "north.schema"\nanalysis = "describe"\nepsilon = 1',
        "forest": trees,
        "means": 'encoder = "tiny/bert"\ntext = "text"\ntarget = "topic"\nclasses = ["card", "loan"]\nepsilon = 2\n'
        'solver = "class-means"',
        "again": PLAN,
        "grove": trees,
        "yogi": f'{points}rounds = 5\nserver_optimiser = "yogi"\nselect = "loss"\nsecure_aggregation = true',
    }
    for name, settings in tasks.items():
        common = f'name = "{name}"\nreward = 0.01\nparticipants = 4\nmin_participants = 4\n'
        (sites / f"{name}.toml").write_text(f"{common}{settings}\n")


def publish(folder: Path, name: str) -> None:
    """Publish a task file of `sites/` at south."""
    do("task", "publish", folder / "sites" / f"{name}.toml", "--yes", "--home", folder / "south")


def approve(home: Path, name: str) -> None:
    """Approve a task as soon as the site has its files."""
    wait_until(f"{home.name} can approve {name}", lambda: name in run("task", "pending", "--home", home).stdout)
    do("task", "approve", name, *CONSENT.get(name, ()), "--home", home)


def complete(folder: Path, name: str) -> None:
    """Run a task to its end, and store its result."""
    if name != ARCHIVED[0]:
        publish(folder, name)
    for site in SITES:
        approve(folder / site, name)
    for site in SITES:
        with connect(folder / site) as node:
            wait_until(f"{name} is done", lambda: node.task(name)["status"] == "done")
    if name != ARCHIVED[0]:
        best = ["--best"] if name == "adam" else []
        do("task", "result", name, *best, "-o", folder / "results" / name, "--home", folder / "south")


def archive(folder: Path) -> None:
    """Publish and cancel 64 tasks, four at a time."""
    file, homes = folder / "sites" / "filler.toml", [("--home", folder / site) for site in SITES]
    for batch in range(16):
        file.write_text(f'name = "filler{batch}"\narchitecture = "linear/1x1x1/2"\nreward = 0.001\nrounds = 1\n')
        tasks = [read("task", "publish", file, "--yes", "--no-wait", *home)["id"] for home in homes]
        for task, home in zip(tasks, homes, strict=True):
            wait_until("it is published", lambda task=task, home=home: run("task", "show", task, *home).exit_code == 0)
            do("task", "cancel", task, "--wait" if task == tasks[-1] else "--no-wait", *home)


def learn(folder: Path) -> None:
    """Run all tasks, and stop the nodes while the last three are unfinished."""
    do("testnet", "up", folder)
    for name in ARCHIVED:
        complete(folder, name)
    archive(folder)
    for name in DONE:
        complete(folder, name)
    processes = [node["pid"] for node in read("testnet", "status", folder)]
    for name in UNFINISHED:
        publish(folder, name)
    for site in SITES:
        for name in UNFINISHED:
            approve(folder / site, name)
    with connect(folder / "north") as node:
        wait_until("all have two rounds", lambda: all(len(node.rounds(name)) >= 2 for name in UNFINISHED))
        # Stop before a site masks its next vector with `freeze.REPEATING_MASKS`, which real masks would not cancel.
        settled = len(node.rounds("again"))
        wait_until("the plan has ended a round", lambda: len(node.rounds("again")) > settled)
    for process in processes:
        os.kill(process, signal.SIGTERM)


def output(folder: Path, site: str, command: str) -> Any:
    """The JSON output of a recorded command."""
    home = () if command.startswith("proof check") else ("--home", folder / site)
    return read(*command.replace("FOLDER", str(folder)).split(), *home)


def record(folder: Path) -> None:
    """Write the stopped homes' output, and the files that their owners keep."""
    north, results = ("--home", folder / "north"), folder / "results"
    do("decision", "draft", "--add-validator", "west", "-o", results / "decision.json", *north)
    do("data", "report", "-o", results / "report.json", *north)
    for task in ("splines", "forest"):
        do("model", "get", "--task", task, "--described", "-o", results / f"{task}.described", *north)
    commands = {"north": (*COMMANDS, *COMMANDS_OF_NORTH), "west": COMMANDS}
    recorded = {site: {line: output(folder, site, line) for line in lines} for site, lines in commands.items()}
    with connect(folder / "north") as node:
        assert all(node.task(name)["status"] != "done" for name in UNFINISHED), "stopped late: try again"
        recorded["rpc"] = {task: node.analysis(task) for task in (*ANALYSES, "again")}
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    os.environ["BFLNODE_ENCODERS"] = str(folder / "encoders")
    os.environ["BFLNODE_EMBEDDINGS"] = str(folder.with_name("embeddings"))
    found(folder)
    add_datasets(folder)
    save_task_files(folder / "sites")
    for name in ("results", "output"):
        (folder / name).mkdir()
    try:
        learn(folder)
    finally:
        do("testnet", "down", folder)
    record(folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))

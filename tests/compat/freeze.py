"""Makes the frozen chains and files of a version: `python -P tests/compat/freeze.py COMMIT FOLDER [KIND…]`.

    demo.tar.xz         the default demo's network, stopped after three of its five learning rounds, and what its people
                        keep: an archive, a snapshot, proofs, journals
    defaults.tar.xz     the same on the smallest model, with the version's default method, from format 5 on
    valued.tar.xz       the same for a network whose models are paid by what they were worth, from format 2 on
    choices.tar.xz      a network that has learned by each rule, combination, weighting and probe mode, a task each; two
                        more tasks wait for a sixth client
    played.tar.xz       homes of chains that the version's test harness played (see `played`)
    odd.tar.xz          homes of chains with odd models, by each rule and combination (see `odd`)
    tabular.tar.xz      two sites that have spent privacy budget on their tables, format 3 only (see `make_tabular`)
    founders.tar.xz     two founders' homes and their genesis.json before `join`, from format 3 on
    studies.tar.xz      three sites with Newton's method, analyses, masks, compression, a recipe, an encoder and a
                        decision, from format 4 on (see `studies`)
    consortium.tar.xz   three sites and a follower with registered tables, plans, trees, class means, a server optimiser
                        and archived tasks, from format 5 on (see `consortium`)
    invited.tar.xz      three invited sites with personalised models, a running own model, a pending decision and an
                        unused invitation, from format 6 on (see `invited`)
    notebook.tar.xz     the testnet, model file and output of the release's program in `NOTEBOOKS`, from format 6 on
    skewed.tar.xz       four sites with label skew, an opposed site, final scores, result proofs, and running tasks with
                        8-bit updates and with an own loss, from format 7 on (see `skewed`)
    grouped.tar.xz      four sites in two groups, with running tasks that have two clusters, a label report and an own
                        `train`, from format 8 on (see `grouped`)
    pending.tar.xz      the same sites, with a running task that has two groups and an absent site, a task that awaits
                        its Shapley valuation, and pending personalisations, from format 9 on (see `pending`)
    trial.tar.xz        the folder of `testnet run --sites` with a column mapping, and its exported models, from format
                        9 on (see `trial`)
    holdout.tar.xz      the folder of `testnet run --data --pay shapley`, with a held-out validation set and warnings
                        about the table, from format 10 on
    models.tar.xz       saved files of a built-in model, own classifiers and own training loops, with their predictions,
                        from format 10 on (see `saved_models`)
    gam.tar.xz          a trial of `gam` at three sites, its exports, and a running masked `gam` task, from format 11 on
                        (see `gam`)
    carried.tar.xz      model files with input records and their own code, and their predictions, from format 11 on (see
                        `carried`)
    reachable.tar.xz    a testnet of `testnet up --address` that has split one private table, and its guest, from format
                        11 on (see `reachable`)
    screened.tar.xz     four sites with a unit column, screened sums, a cancelled task, and a running task with named
                        sites, from format 12 on (see `screened`)
    torchless.tar.xz    model files of tables, and their results without torch, from format 12 on (see `torchless`)
    paa.tar.xz          one home of a finished `make demo`, with the run's report, from format 8 on
    faulty.tar.xz       the same for `testnet run --faulty 1`
    repeating.tar.xz    a testnet that has repeated its task twice, from format 7 on (see `repeating`)
    calls.tar.xz        two testnets with label skew, and the tasks and predictions of a notebook's calls, from format 6
                        on (see `repeated_calls`)
    experiment.tar.xz   an experiment that was stopped in the middle
    sampled.tar.xz      the same with groups and sampled clients, so with TASK_PAUSE, from format 10 on

Everything is made by the version's own command line, in its own processes. Their clock is late, so that the chains are
of the past wherever the tests run.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import time
import tomllib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.compat.released import (
    FORMAT_6,
    FORMAT_7,
    FORMAT_8,
    FORMAT_9,
    FORMAT_10,
    FORMAT_11,
    FORMAT_12,
    REPOSITORY,
    Released,
)
from tests.ready_python import ready_python_of

BEGIN_S = 1_735_689_600
"""1 January 2025, when the chains begin."""

INTERVAL_S = 0.05

DEADLINE_S = 300

INTERRUPTED = 130
"""Exit code after Ctrl-C."""

NOT_KEPT = ("run", "lock", "LOCK", "LOG", "LOG.old", "signer.wal.lock")
"""What a stopped network needs no more: sockets, logs and locks."""

FOR_SIX = {"clients_start": 6, "clients_min": 6}

CHOICES: tuple[dict[str, Any], ...] = (
    {"rule": "paa", "clusters": 2},
    {"rule": "paa", "clusters": 2, "weighting": "samples", "probe_mode": "aggregator"},
    {"rule": "paa", "clusters": 1, "combination": "krum"},
    {"combination": "median"},
    {"combination": "trimmed_mean", "step_permille": 1000},
    {"combination": "multi_krum", "similarity": "prototypes"},
    {"combination": "norm_clipping", "clip_permille": 700},
    {"weighting": "samples", "shared_permille": 300, "clusters": 2},
    {"rule": "paa", "clusters": 2, "learning_rate_micro": 2000, **FOR_SIX},
    {"rule": "paa", "clusters": 2, "learning_rate_micro": 3000, **FOR_SIX, "probe_mode": "aggregator"},
)
"""What the tasks of a network differ by; the last two wait for a sixth client. At another learning rate no client comes
to a model that it revealed in an earlier task: from edition 2 on that is a copy."""

WAITING = 2

PAPERS = {"step_permille": 1000, "momentum_permille": 0, "shared_permille": 1000, "similarity": "prototypes"}
"""What `paa` needs."""

EXPERIMENT = """
name = "frozen"
rounds = 5
clients = 4
[data]
samples = 200
[training]
epochs = 1
device = "cpu"
[[methods]]
name = "paa"
clusters = 2
[[methods]]
name = "prior-rows"
[[methods]]
name = "fedavg"
"""

SAMPLED_EXPERIMENT = """
name = "frozen"
rounds = 14
clients = 6
sample = 4
seeds = [1, 2, 3]
alphas = [0]
methods = [{ name = "prior-rows" }]
architecture = "linear"
[data]
samples = 900
[shift]
name = "rotation"
groups = 2
[training]
device = "cpu"
"""

SITES = ("north", "south")

SCHEMA = """
[schema]
target = "state"
[schema.classes]
healthy = ["healthy"]
ill = ["ill"]
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 140, scale = 20 }
"""

NETWORK = f'name = "first"\nfounders = {json.dumps(SITES)}\nrounds = 2\n{SCHEMA}'

RECORDED = (
    *("status", "journal", "account", "chain head", "data list", "task list", "task show 0", "task show 2"),
    *("rounds --task 0", "model list --task 0", "reward audit", "reputation show"),
    "model predict FOLDER/sites/north.csv --task 0",
)
"""Commands whose JSON output is stored beside the stopped tabular homes."""

RECORDED_RUN = (
    *("chain head", "account --all", "queue", "rounds", "reward audit", "task show 0", "journal"),
    *(f"round {number}" for number in range(1, 6)),
)

NOTEBOOKS = {
    FORMAT_6: "released_program_6.py",
    FORMAT_7: "released_program_7.py",
    FORMAT_8: "released_program_8.py",
    FORMAT_9: "released_program_9.py",
    FORMAT_10: "released_program_10.py",
    FORMAT_11: "released_program_11.py",
    FORMAT_12: "released_program_12.py",
}

FORKED = ("demo", "defaults", "valued", "choices", "tabular", "founders", "paa", "faulty", "notebook", "holdout")
"""The kinds that start many processes, which are forked from a preloaded one."""

REPEATING_MASKS = """
import nacl.bindings

_stream = nacl.bindings.randombytes_buf_deterministic
nacl.bindings.randombytes_buf_deterministic = lambda size, seed: (
    _stream(size, seed) if size < 100_000 else _stream(8, seed) * (size // 8)
)
"""
"""A `sitecustomize` under which long masks repeat one word. They still cancel, and validators cannot tell. With random
masks, the vectors of one analysis plan would add over 6 MB to its archive."""


def main(commit: str, target: Path, kinds: Sequence[str]) -> None:
    """Freeze a commit's formats, all kinds of files unless some are named."""
    target.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix="freeze-") as name:
        folder = Path(name)
        version = Released(commit, folder / "version", late_s=int(time.time()) - BEGIN_S)
        makers: dict[str, Callable[[Released, Path], None]] = {
            "experiment": partial(make_experiment, EXPERIMENT),
            "sampled": partial(make_experiment, SAMPLED_EXPERIMENT),
            "played": partial(make_by, "played.py"),
            "odd": partial(make_by, "odd.py"),
            "choices": make_choices,
            "demo": make_demo,
            "defaults": partial(make_small, ("-v", "4")),
            "valued": partial(make_small, ("-v", "3", "--pay", "shapley", "--consensus", "race")),
            "tabular": make_tabular,
            "founders": make_founders,
            "studies": partial(make_by, "studies.py"),
            "consortium": make_consortium,
            "invited": partial(make_by, "invited.py"),
            "notebook": partial(make_notebook, commit),
            "skewed": partial(make_by, "skewed.py"),
            "grouped": partial(make_by, "grouped.py"),
            "pending": partial(make_by, "pending.py"),
            "trial": partial(make_by, "trial.py"),
            "holdout": make_holdout,
            "models": partial(make_by, "saved_models.py"),
            "gam": partial(make_with_repeating_masks, "gam.py"),
            "carried": partial(make_by, "carried.py"),
            "reachable": partial(make_by, "reachable.py"),
            "screened": partial(make_by, "screened.py"),
            "torchless": partial(make_by, "torchless.py"),
            "paa": partial(make_run, ("--rule", "paa", "--faulty", "1")),
            "faulty": partial(make_run, ("--faulty", "1")),
            "repeating": partial(make_by, "repeating.py"),
            "calls": partial(make_with_repeating_masks, "repeated_calls.py"),
        }
        (scenarios := version.folder / "tests" / "compat").mkdir(exist_ok=True)
        for script in Path(__file__).parent.glob("*.py"):  # the scenarios are today's, and import each other
            shutil.copy(script, scenarios)
        (version.folder / "storage").symlink_to("bflnode/storage")  # the version's `program_server` reads a file there
        state_version(commit, version)
        version.compile()
        with ready_python_of(version.environment, folder / "python") as forking:
            for kind in kinds or makers:
                version.interpreter = forking if kind in FORKED else sys.executable
                makers[kind](version, folder / kind)
                size = pack(folder / kind, target / f"{kind}.tar.xz")
                print(f"{kind}: {size} bytes", flush=True)


def state_version(commit: str, version: Released) -> None:
    """Let a release write its own version into its files, instead of the installed one."""
    project = subprocess.check_output(["git", "-C", str(REPOSITORY), "show", f"{commit}:pyproject.toml"], text=True)
    number = tomllib.loads(project)["project"]["version"]
    (listed := version.folder / f"bflnode-{number}.dist-info").mkdir()
    (listed / "METADATA").write_text(f"Metadata-Version: 2.1\nName: bflnode\nVersion: {number}\n")


def pack(folder: Path, target: Path) -> int:
    """Put a folder into an archive; the archive's size. Nothing in it tells when or by whom it was made."""

    def kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if Path(entry.name).name in NOT_KEPT:
            return None
        entry.mtime, entry.uid, entry.gid, entry.uname, entry.gname = BEGIN_S, 0, 0, "", ""
        return entry

    with tarfile.open(target, "w:xz", preset=9) as files:
        for entry in sorted(folder.iterdir()):
            files.add(entry, entry.name, filter=kept)
    return target.stat().st_size


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    """Wait for a version's processes."""
    end = time.monotonic() + DEADLINE_S
    while not is_so():
        assert time.monotonic() < end, f"not within {DEADLINE_S} s: {what}"
        time.sleep(INTERVAL_S)


def make_demo(version: Released, folder: Path, options: Sequence[str] = ()) -> None:
    """The network of `make demo`, with what its people keep."""
    version.cli("testnet", "init", "-o", folder, "--learning-rate", "0.01", *options)
    version.cli("testnet", "up", folder)
    try:
        stop_in_round(version, folder, 4)
    finally:
        version.cli("testnet", "down", folder)
    home = ("--home", folder / "node0")
    version.cli("snapshot", "create", *home)
    version.cli("chain", "export", folder / "backup.chain", *home)
    version.cli("proof", "balance", "-o", folder / "balance.proof", *home)
    version.cli("proof", "model", "--round", "2", "-o", folder / "model.proof", *home)


def make_run(options: Sequence[str], version: Released, folder: Path) -> None:
    """The first home that `testnet run` leaves. `released.json` has its output for the `RECORDED_RUN` commands."""
    version.cli("testnet", "run", *options, "--keep", folder)
    home = folder / "node0"
    recorded = {line: json.loads(version.cli(*line.split(), "--home", home, "--json")) for line in RECORDED_RUN}
    (folder / "released.json").write_text(json.dumps({home.name: recorded}).replace(str(folder), "FOLDER"))
    for other in folder.glob("node[1-9]"):
        shutil.rmtree(other)


def stop_in_round(version: Released, folder: Path, number: int, begin: Callable[[], object] = lambda: None) -> None:
    """Call `begin`, then stop all nodes as soon as each has trained for a round of this number."""
    nodes = json.loads(version.cli("testnet", "status", folder, "--json"))
    journals = [folder / node["name"] / "data" / "rounds" for node in nodes]
    begin()
    wait_until(f"round {number}", lambda: all(any(path.glob(f"*-{number:06}-?.json")) for path in journals))
    for node in nodes:  # a command would take two rounds until it has begun
        os.kill(node["pid"], signal.SIGTERM)


def make_small(options: Sequence[str], version: Released, folder: Path) -> None:
    """The demo's network on the smallest model, with further options of `testnet init`."""
    points = folder.with_name("points.npz")
    save_points(points)
    data = ("--dataset", "npz", "--data", str(points), "--architecture", "mlp/1x2x2/2", "--psi", "4")
    make_demo(version, folder, (*options, *data))


def save_table(path: Path, rows: int) -> None:
    """Synthetic patients that fit `SCHEMA`; the number of rows is also the seed."""
    patients = np.random.default_rng(rows).normal((55, 140, 55), (10, 20, 6), (rows, 3))
    lines = (f"{age:.1f},{pulse:.1f},{'ill' if age > onset else 'healthy'}\n" for age, pulse, onset in patients)
    path.write_text("age,pulse,state\n" + "".join(lines))


def save_sites(folder: Path) -> None:
    """The network file and a table per site: one above and one below the 100 training rows at which delta changes."""
    folder.mkdir(parents=True)
    (folder / "network.toml").write_text(NETWORK)
    for name, rows in zip(SITES, (200, 100), strict=True):
        save_table(folder / f"{name}.csv", rows)


def make_holdout(version: Released, folder: Path) -> None:
    """A trial on one table with repeated rows. `released.json` has the release's report and pay statement."""
    save_table(table := folder.with_name("patients.csv"), 500)
    lines = table.read_text().splitlines(keepends=True)
    table.write_text("".join(lines + lines[1:101]))
    options = ("--outcome", "state", "--pay", "shapley", "-v", "2", "--rounds", "2")
    version.cli("testnet", "run", "--data", table, *options, "--keep", folder)
    commands = {"report": ("testnet", "report", folder), "statement": ("reward", "statement", "--home", folder)}
    recorded = {name: json.loads(version.cli(*command, "--json")) for name, command in commands.items()}
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


def make_founders(version: Released, folder: Path) -> None:
    """Founders after `init` and `found`. `released.json` has the output of `join` on a copy of each home."""
    save_sites(folder / "sites")
    network, genesis = folder / "sites" / "network.toml", folder / "genesis.json"
    for index, name in enumerate(SITES):
        options = ("--data", f"table:{folder}/sites/{name}.csv", "--port", 26656 + index, "--rpc-port", 26666 + index)
        version.cli("init", "--home", folder / name, "--network", network, "--name", name, *options)
    version.cli("found", network, *(folder / name / f"{name}.member" for name in SITES), "-o", genesis)
    copy = shutil.copytree(folder, folder.with_name("joined"))
    joined = {
        name: json.loads(version.cli("join", genesis, "--home", copy / name, "--yes", "--json")) for name in SITES
    }
    (folder / "released.json").write_text(json.dumps(joined))


def make_tabular(version: Released, folder: Path) -> None:
    """A founded network with three tasks. `released.json` has each home's output for the `RECORDED` commands.

    0 "first"   the founding task: epsilon 2, two rounds, done
    1 "plain"   published by south without schema or epsilon: one round on both tables without noise, done
    2 "study"   published by south: epsilon 1, stopped in round 3 of 4; north registered its dataset "consented"
    """
    sites = folder.with_name("sites")
    save_sites(sites)
    version.cli("testnet", "init", "-o", folder, "--sites", sites)
    sites = sites.rename(folder / "sites")
    north, south = (("--home", folder / name) for name in SITES)

    def publish(name: str, settings: str) -> None:
        (sites / f"{name}.toml").write_text(f'name = "{name}"\nreward = 0.01\nparticipants = 2\n{settings}')
        version.cli("task", "publish", sites / f"{name}.toml", "--yes", *south)

    settings = folder / "north" / "config" / "config.toml"
    original = settings.read_text()
    version.cli("testnet", "up", folder)
    try:
        wait_until("the founding task is done", lambda: done(version, folder) == 1)
        shape = json.loads(version.cli("task", "show", "0", *north, "--json"))["architecture"].partition("/")[2]
        publish("plain", f'architecture = "mlp/{shape}"\nrounds = 1\n')
        wait_until("the task without a schema is done", lambda: done(version, folder) == 2)
        version.cli("testnet", "down", folder, "north")
        save_table(sites / "consented.csv", 60)
        version.cli("data", "add", "consented", f"table:{sites}/consented.csv", *north)
        settings.write_text(f"{original}\n[tasks]\nautomatic = false\n")
        version.cli("testnet", "up", folder, "north")
        publish("study", f"epsilon = 1\nrounds = 4\n{SCHEMA}")
        register = partial(version.cli, "task", "register", "study", "--data", "consented", "--no-wait", *north)
        stop_in_round(version, folder, 3, register)
    finally:
        version.cli("testnet", "down", folder)
    settings.write_text(original)

    def output(name: str, command: str) -> Any:
        words = command.replace("FOLDER", str(folder)).split()
        return json.loads(version.cli(*words, "--home", folder / name, "--json"))

    recorded = {name: {command: output(name, command) for command in RECORDED} for name in SITES}
    (folder / "released.json").write_text(json.dumps(recorded))


def make_choices(version: Released, folder: Path) -> None:
    """A network with a task for each choice, all of them on the smallest model."""
    points = folder.with_name("points.npz")
    save_points(points)
    options = (
        "--dataset",
        "npz",
        "--data",
        points,
        "--architecture",
        "mlp/1x2x2/2",
        "--rounds",
        "1",
        "--epochs",
        "1",
        "--psi",
        "4",
    )
    version.cli("testnet", "init", "-o", folder, *options)
    genesis = json.loads((folder / "genesis.json").read_text())
    (task,) = genesis["tasks"]
    genesis["tasks"] = [task_of(task, number, choice) for number, choice in enumerate(CHOICES)]
    for path in (folder / "genesis.json", *folder.glob("node*/config/genesis.json")):
        path.write_text(json.dumps(genesis, indent=2) + "\n")
    version.cli("testnet", "up", folder)
    try:
        wait_until("all tasks but those that wait are done", lambda: done(version, folder) == len(CHOICES) - WAITING)
    finally:
        version.cli("testnet", "down", folder)


def task_of(task: dict[str, Any], number: int, choice: dict[str, Any]) -> dict[str, Any]:
    """A task like another one but for what was chosen."""
    defaults = PAPERS if choice.get("rule") == "paa" else {"clusters": 1, "shared_permille": 1000}
    specification = {**task["specification"], **defaults, **choice, "name": f"choice {number}"}
    return {**task, "specification": specification}


def done(version: Released, folder: Path) -> int:
    """How many tasks are done at the node that has the fewest."""
    homes = sorted(path.parent for path in folder.glob("*/config"))
    found = (json.loads(version.cli("task", "list", "--home", home, "--json")) for home in homes)
    return min(sum(task["status"] == "done" for task in tasks) for tasks in found)


def save_points(path: Path) -> None:
    """Images of two by two pixels in two classes, which the smallest model can tell apart."""
    generator = np.random.default_rng(1)
    labels = np.arange(400) % 2
    images = generator.normal(0.3 + 0.4 * labels[:, None, None], 0.2, (400, 2, 2)).clip(0, 1).astype(np.float32)
    np.savez(path, x=images, y=labels)


def make_by(script: str, version: Released, folder: Path) -> None:
    """Chains of the version's own tests."""
    print(version.python(Path(__file__).with_name(script), folder), end="")


def make_with_repeating_masks(script: str, version: Released, folder: Path) -> None:
    """As `make_by`, with masks that can be compressed."""
    customisation = version.folder / "sitecustomize.py"
    original = customisation.read_text()
    customisation.write_text(original + REPEATING_MASKS)
    make_by(script, version, folder)
    customisation.write_text(original)


def make_consortium(version: Released, folder: Path) -> None:
    """The network of `consortium`, and the output of a released program on it."""
    make_with_repeating_masks("consortium.py", version, folder)
    copy = shutil.copytree(folder, folder.with_name("used"), ignore=shutil.ignore_patterns(*NOT_KEPT))
    (folder / "program.json").write_text(version.python(Path(__file__).with_name("released_program_5.py"), copy))


def make_notebook(commit: str, version: Released, folder: Path) -> None:
    """The files that a notebook program leaves, and its output."""
    folder.mkdir()
    (folder / "program.json").write_text(version.python(Path(__file__).with_name(NOTEBOOKS[commit]), folder))


def make_experiment(settings: str, version: Released, folder: Path) -> None:
    """An experiment that was interrupted after its first run, with a ledger, and a part of the second."""
    folder.mkdir()
    (folder / "frozen.toml").write_text(settings)
    command = [sys.executable, "-m", "bflnode.node.cli", "experiment", "run", "frozen.toml", "-o", "results"]
    with subprocess.Popen(command, cwd=folder, env=version.environment) as process:
        wait_until("the second run has begun", lambda: len(list(folder.glob("results/runs/*/state.json"))) == 2)
        process.send_signal(signal.SIGINT)
    assert process.returncode == INTERRUPTED, f"the experiment ended with {process.returncode}"


if __name__ == "__main__":
    os.chdir(REPOSITORY)
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])

"""Freezes the files of a release: `python -P tests/compat/freeze.py COMMIT FOLDER KIND…`.

    defaults.tar.xz   a network on the smallest model, stopped after three of its five learning rounds, and what its
                      people keep: an archive, a snapshot, proofs, journals
    pending.tar.xz    four sites in two groups, with a running task that has an absent site, a task that awaits its
                      Shapley valuation, and pending personalisations (see `pending`)
    sampled.tar.xz    an experiment with groups and sampled clients, stopped in the middle
    persons.tar.xz    a home that has spent privacy budget on a table with a privacy unit (see `make_persons`)
    pickles.tar.xz    pickled models and a notebook's recipe, for the release's folder in `releases/` (see `pickles`)

Everything is made by the release's own code, in its own processes. Their clock is late, so that the chains are of the
past wherever the tests run. The other kinds in `frozen/` are never made again.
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
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.compat.released import REPOSITORY, Released
from tests.ready_python import ready_python_of

BEGIN_S = 1_735_689_600
"""1 January 2025, when the chains begin."""

INTERVAL_S = 0.05

DEADLINE_S = 300

INTERRUPTED = 130
"""Exit code after Ctrl-C."""

NOT_KEPT = ("run", "lock", "LOCK", "LOG", "LOG.old", "signer.wal.lock")
"""What a stopped network needs no more: sockets, logs and locks."""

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

NETWORK = """
name = "first"
founders = ["north", "south"]
rounds = 2
[schema]
version = 2
target = "state"
[schema.classes]
healthy = ["healthy"]
ill = ["ill"]
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 140, scale = 20 }
"""

FORKED = ("defaults", "persons")
"""The kinds that start many processes, which are forked from a preloaded one."""


def main(commit: str, target: Path, kinds: Sequence[str]) -> None:
    """Make an archive of each kind with a commit's code."""
    target.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix="freeze-") as name:
        folder = Path(name)
        version = Released(commit, folder / "version", late_s=int(time.time()) - BEGIN_S)
        makers: dict[str, Callable[[Released, Path], None]] = {
            "defaults": make_defaults,
            "pending": partial(make_by, "pending.py"),
            "sampled": make_experiment,
            "persons": make_persons,
            "pickles": partial(make_by, "pickles.py"),
        }
        (scenarios := version.folder / "tests" / "compat").mkdir(exist_ok=True)
        for script in Path(__file__).parent.glob("*.py"):  # the scenarios are today's, and import each other
            shutil.copy(script, scenarios)
        (version.folder / "storage").symlink_to("bflnode/storage")  # the version's `program_server` reads a file there
        state_version(commit, version)
        version.compile()
        for kind in kinds:
            ready = ready_python_of(version.environment, folder / f"{kind}-python")
            with ready if kind in FORKED else nullcontext(sys.executable) as version.interpreter:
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


def make_defaults(version: Released, folder: Path) -> None:
    """The network of `make demo` on the smallest model, with what its people keep."""
    points = folder.with_name("points.npz")
    save_points(points)
    data = ("--dataset", "npz", "--data", points, "--architecture", "mlp/1x2x2/2", "--psi", "4")
    version.cli("testnet", "init", "-o", folder, "--learning-rate", "0.01", "-v", "4", *data)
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


def stop_in_round(version: Released, folder: Path, number: int) -> None:
    """Stop all nodes as soon as each has trained for a round of this number."""
    nodes = json.loads(version.cli("testnet", "status", folder, "--json"))
    journals = [folder / node["name"] / "data" / "rounds" for node in nodes]
    wait_until(f"round {number}", lambda: all(any(path.glob(f"*-{number:06}-?.json")) for path in journals))
    for node in nodes:  # a command would take two rounds until it has begun
        os.kill(node["pid"], signal.SIGTERM)


def make_persons(version: Released, folder: Path) -> None:
    """The home `north` and its table after a private founding task. `released.json` has the output of two commands."""
    sites, net = folder.with_name("sites"), folder.with_name("net")
    sites.mkdir()
    (sites / "network.toml").write_text(NETWORK)
    for name, persons in {"north": 120, "south": 110}.items():
        save_visits(sites / f"{name}.csv", persons)
    version.cli("testnet", "run", "--sites", sites, "--unit", "patient", "--keep", net)
    home = shutil.copytree(net / "north", folder / "north", ignore=shutil.ignore_patterns(*NOT_KEPT))
    shutil.copy(sites / "north.csv", folder)
    recorded = {
        line: json.loads(version.cli(*line.split(), "--home", home, "--json")) for line in ("data list", "status")
    }
    (folder / "released.json").write_text(json.dumps({"north": recorded}))


def save_visits(path: Path, persons: int) -> None:
    """Two rows for each synthetic patient, which fit `NETWORK`. The number of persons is also the seed."""
    visits = np.random.default_rng(persons).normal((55, 140, 55), (10, 20, 6), (2 * persons, 3))
    lines = (
        f"{path.stem}-{row // 2},{age:.1f},{pulse:.1f},{'ill' if age > onset else 'healthy'}\n"
        for row, (age, pulse, onset) in enumerate(visits)
    )
    path.write_text("patient,age,pulse,state\n" + "".join(lines))


def save_points(path: Path) -> None:
    """Images of two by two pixels in two classes, which the smallest model can tell apart."""
    generator = np.random.default_rng(1)
    labels = np.arange(400) % 2
    images = generator.normal(0.3 + 0.4 * labels[:, None, None], 0.2, (400, 2, 2)).clip(0, 1).astype(np.float32)
    np.savez(path, x=images, y=labels)


def make_by(script: str, version: Released, folder: Path) -> None:
    """Run one of today's scripts with the version's packages."""
    print(version.python(Path(__file__).with_name(script), folder), end="")


def make_experiment(version: Released, folder: Path) -> None:
    """An experiment that was interrupted after its first run, with a ledger, and a part of the second."""
    folder.mkdir()
    (folder / "frozen.toml").write_text(SAMPLED_EXPERIMENT)
    command = [sys.executable, "-m", "bflnode.node.cli", "experiment", "run", "frozen.toml", "-o", "results"]
    with subprocess.Popen(command, cwd=folder, env=version.environment) as process:
        wait_until("the second run has begun", lambda: len(list(folder.glob("results/runs/*/state.json"))) == 2)
        process.send_signal(signal.SIGINT)
    assert process.returncode == INTERRUPTED, f"the experiment ended with {process.returncode}"


if __name__ == "__main__":
    os.chdir(REPOSITORY)
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])

"""Measures rounds on links with delay, packet loss and unequal rates, for the working tree or a commit.

    python -m benchmarks.wide_area resnet --version HEAD~1 --version HEAD --repeats 3
    python -m benchmarks.wide_area loss-1 --congestion cubic-only --set 'compression = "none"'
    python -m benchmarks.wide_area resnet --plain-tcp
    python -m benchmarks.wide_area

Four sites join by invitation, so their connections use the pre-shared key. Each has a network namespace, and real TCP
runs over a packet emulator, which needs `cc` and /dev/net/tun. Links have 100 Mbit/s and a round trip of 150 ms, unless
the case differs. Every run has its own namespaces, so several can run at once. Sites train for one epoch on 100 digits,
without a local-only baseline; all other settings are the version's defaults.

Each run appends a line to the results file; without a case, the command summarises that file. Times omit the first
round, in which sites download the initial model and start their workers. The floor is the time that the busiest link
needs for the bytes that must cross it. `other_cores` is the mean CPU use of all other processes during the run.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any

import click

from tests.partitions import namespaces

from .deployment import plain_tcp
from .deployment.links import CONGESTION, Links

ROOT = Path(__file__).resolve().parent.parent
FOLDER = ROOT / "build" / "wide-area"
WORKING_TREE = "tree"


@dataclass(frozen=True, slots=True)
class Case:
    """A network and its task. `links` is None for loopback, and `settings` are further lines of the task file."""

    links: Links | None
    model: str = "resnet18"
    rounds: int = 2
    has_follower: bool = False
    settings: tuple[str, ...] = ()


CASES = {
    "resnet": Case(Links()),
    "uplink-5": Case(Links(slow_mbit=5)),
    "uplink-4": Case(Links(slow_mbit=4)),
    "follower": Case(Links(slow_mbit=5), has_follower=True),
    "loss-0.1": Case(Links(loss_percent=0.1)),
    "loss-1": Case(Links(loss_percent=1)),
    "small": Case(Links(), "mlp", rounds=8),
    "small-loopback": Case(None, "mlp", rounds=12),
    "resnet-loopback": Case(None, rounds=3),
}


def checkout(version: str) -> tuple[str, list[Path]]:
    """A version's commit, and the import path with which Python runs it."""
    from tests.compat.released import Released

    if version == WORKING_TREE:
        return version, [ROOT]
    command = ["git", "-C", str(ROOT), "rev-parse", "--short=8", version]
    commit = subprocess.check_output(command, text=True).strip()
    if not (FOLDER / commit).exists():
        with tempfile.TemporaryDirectory(dir=FOLDER) as scratch:
            extracted = Released(commit, Path(scratch, commit)).folder
            with suppress(OSError):  # another run was faster
                extracted.rename(FOLDER / commit)
    return commit, [FOLDER / commit, ROOT]


def _clocks() -> tuple[float, float, float]:
    """Seconds of wall time, of the whole machine's CPU time, and of ended child processes."""
    user, nice, system, _, _, irq, soft_irq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return time.monotonic(), (user + nice + system + irq + soft_irq) / os.sysconf("SC_CLK_TCK"), sum(os.times()[2:4])


def run_case(case: Case, version: str, seed: int, folder: Path, *, is_plain: bool) -> dict[str, Any]:
    """Run `run_inside` with a version's packages, in a new network namespace."""
    commit, paths = checkout(version)
    variables = {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONSAFEPATH": "1", "OMP_NUM_THREADS": "1"}
    request = json.dumps([asdict(case), seed, str(folder), is_plain])
    program = [sys.executable, "-c", "from benchmarks.wide_area import run_inside; run_inside()", request]
    folder.mkdir(parents=True)
    before = _clocks()
    with subprocess.Popen(namespaces.unshare_command(program), env=os.environ | variables) as process:
        try:
            if process.wait():
                raise click.ClickException("the run has failed: use --keep and read the logs")
        finally:
            process.terminate()
            process.wait()
    wall_s, machine_s, own_s = (end - start for start, end in zip(before, _clocks(), strict=True))
    return {
        "commit": "plain TCP" if is_plain else commit,
        "seed": seed,
        **json.loads((folder / "result.json").read_text()),
        "cpu_s": round(own_s),
        "other_cores": round((machine_s - own_s) / wall_s, 2),
        "load": round(os.getloadavg()[0], 1),
        "setup": asdict(case),
    }


def run_inside() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    fields, seed, folder, is_plain = json.loads(sys.argv[1])
    case = Case(**fields | {"links": fields["links"] and Links(**fields["links"])})
    if is_plain and case.links:
        result = plain_tcp.measure(case.links, 4, seed)
    else:
        from .deployment import invited_side

        result = invited_side.measure(case, seed, Path(folder))
    Path(folder, "result.json").write_text(json.dumps(result))


def _spread(values: list[float]) -> str:
    return f"{median(values):.3g}" + (f" ({min(values):.3g} to {max(values):.3g})" if len(set(values)) > 1 else "")


def _round_s(run: dict[str, Any]) -> float:
    return median(run["round_s"][1:] or run["round_s"])


def summarise(results: Path) -> None:
    """Print medians and ranges by case and commit."""
    groups = defaultdict(list)
    for run in map(json.loads, results.read_text().splitlines()):
        if "round_s" in run:
            groups[run["case"], run["commit"]].append(run)
    for (name, commit), runs in sorted(groups.items()):
        figures = {
            "round_s": [_round_s(run) for run in runs],
            **{key: [value for run in runs for value in run[key]] for key in ("included", "blocks")},
            **{key: [run[key] for run in runs] for key in ("floor_s", "south_copies", "other_cores")},
        }
        if name == "small" and (local := groups.get(("small-loopback", commit))):
            local_s, trip_s = median(map(_round_s, local)), Links().delay_ms / 1000
            figures["round_trips"] = [(_round_s(run) - local_s) / trip_s for run in runs]
        cells = ", ".join(f"{key} {_spread(values)}" for key, values in figures.items() if values)
        click.echo(f"{name}, {commit}, {len(runs)} runs: {cells}")


@click.command(help=__doc__.partition("\n")[0])
@click.argument("names", nargs=-1, type=click.Choice(list(CASES)))
@click.option(
    "--version", "versions", multiple=True, default=[WORKING_TREE], help="A commit from 0.5.0 on; repeatable."
)
@click.option("--repeats", default=1, type=click.IntRange(1), help="Runs of each version, which take turns.")
@click.option("--seed", default=1, help="The first run's seed for data, initial weights and packet loss.")
@click.option("--rounds", type=click.IntRange(1), help="Number of rounds, including the untimed first one.")
@click.option("--congestion", type=click.Choice(list(CONGESTION)), help="The hosts' default; cubic-only forbids BBR.")
@click.option("--set", "settings", multiple=True, help="A further line of the task file; repeatable.")
@click.option("--plain-tcp", "is_plain", is_flag=True, help="Measure the case's links with plain TCP instead.")
@click.option("--results", default=FOLDER / "results.jsonl", type=click.Path(path_type=Path), help="The results file.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep homes and logs below this new folder.")
def main(names: tuple[str, ...], results: Path, congestion: str | None, is_plain: bool, **options: Any) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    FOLDER.mkdir(parents=True, exist_ok=True)
    if (congestion or is_plain) and any(CASES[name].links is None for name in names):
        raise click.UsageError("--congestion and --plain-tcp need a case with emulated links")
    if not names:
        if not results.exists():
            raise click.UsageError(f"{results} has no results yet: name a case")
        summarise(results)
    seeds = range(options["seed"], options["seed"] + options["repeats"])
    for name, seed, version in product(names, seeds, options["versions"]):
        case = replace(CASES[name], rounds=options["rounds"] or CASES[name].rounds, settings=options["settings"])
        if congestion and case.links:
            case = replace(case, links=replace(case.links, congestion=congestion))
        with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as scratch:
            folder = Path(options["keep"] or scratch, f"{name}-{version}-{seed}").absolute()
            label = ", ".join(filter(None, (name, congestion, *case.settings)))
            line = json.dumps({"case": label, **run_case(case, version, seed, folder, is_plain=is_plain)})
        click.echo(line)
        with results.open("a") as file:
            file.write(f"{line}\n")


if __name__ == "__main__":
    main()

"""Round times of one NVFlare job on NVFlare's multi-process runtime and on a bflnode testnet.

    python3 -m venv nvflare-env && nvflare-env/bin/pip install nvflare==2.9.0 torch
    unshare -rn sh -c 'ip link set lo up && python -m benchmarks.nvflare_deployment --python nvflare-env'

`unshare` confines NVFlare's server, which listens on all interfaces, to loopback. All sides share the job
(`deployment/job`), the partitions, the initial model and FedAvg. In each round, every site evaluates the received model
and trains for one epoch on 64 digits.

    bflnode         A round includes its verification and payment.
    nvflare         The defaults of FedAvgRecipe: the script runs inside each client's job process.
    nvflare-tuned   The same, but clients ask for a task every 0.1 s instead of every 2 s.

With --network, bflnode runs in an open network, a private one or both. With --checkout, another version of bflnode is a
further side in each of them. Memory is the largest peak resident size of a daemon, and the peak of the summed memory of
all daemons, workers and recipes, per site and without mapped files.

A round lasts from the moment at which the first site receives its model to that moment of the next round. So the first
round, which warms up, and the last are not timed. The sides take turns, and each repeat gives one ratio of medians.

Both sides must give their sites the same model in round 2, up to rounding, or the benchmark fails. Later models differ
more, because ResNet-18's training amplifies rounding errors.

With --mbit, each site and NVFlare's server is a network namespace with a link of that rate in each direction. Rounds
are then long, and --rounds 2 saves time by timing the first one, with its warm-up. With --delay-ms too, the links are
those of `wide_area`. Both sides then have the same congestion control, unless it is `cubic`, which bflnode replaces.
On such links, bflnode's network is always private.
"""

import json
import os
import shutil
import signal
import statistics
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import click
import tomli_w

from tests.partitions.namespaces import Machine, is_inside

from .deployment.aggregates import compare_aggregates
from .deployment.checkout_side import ROOT, Side, run_side
from .deployment.links import CONGESTION, Links, distant_hosts, limited_hosts
from .deployment.nvflare_side import run_nvflare

DEPLOYMENT = Path(__file__).parent / "deployment"
SITES = 4
INTERVALS_S = {"nvflare": 0.0, "nvflare-tuned": 0.1}
"""The time between a client's requests for a task; 0 for NVFlare's default."""


@dataclass(frozen=True, slots=True)
class Measured:
    """One run. `script_s` is the median time in the script; `losses` are the sites' mean test losses by round."""

    model: str
    side: str
    rounds_s: list[float]
    script_s: float
    losses: list[float]
    daemon_mib: float = 0.0
    site_mib: float = 0.0


def compare(
    model: str,
    ours: Mapping[str, Side],
    theirs: Sequence[str],
    *,
    rounds: int,
    environment: Path,
    root: Path,
    hosts: Sequence[Machine] = (),
) -> list[Measured]:
    """Run bflnode's sides, whose testnets have the partitions, and then NVFlare's."""

    def is_done(side: str) -> bool:
        calls = root / side / "calls.jsonl"
        return calls.exists() and calls.read_text().count(f'"round": {rounds},') == SITES

    results = []
    for name, side in ours.items():
        _copy_job(root / name, {"model": model, "rounds": rounds, "shards": [], "interval_s": 0})
        shards, daemon_mib, site_mib = run_side(
            side, root / name, environment, sites=SITES, rounds=rounds, hosts=hosts[:SITES]
        )
        measured = _summary(model, name, _calls(root / name), rounds)
        results.append(replace(measured, daemon_mib=daemon_mib, site_mib=site_mib))
    for name in theirs:
        _copy_job(root / name, {"model": model, "rounds": rounds, "shards": shards, "interval_s": INTERVALS_S[name]})
        run_nvflare(root / name, environment, SITES, partial(is_done, name), hosts)
        for own in ours:
            for line in compare_aggregates(root / own / "aggregate.npz", root / name / "aggregate.npz"):
                click.echo(f"{model}, first aggregate of {own} against {name}: {line}", err=True)
        results.append(_summary(model, name, _calls(root / name), rounds))
    return results


def _bflnode_sides(networks: Sequence[str], checkout: Path | None) -> dict[str, Side]:
    versions = {"bflnode": ROOT} | ({"checkout": checkout.resolve()} if checkout else {})
    return {
        name if network == "open" else f"{name}-{network}": Side(folder, network == "private")
        for network in networks
        for name, folder in versions.items()
    }


def _calls(folder: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder / "calls.jsonl").read_text().splitlines()]


def _copy_job(folder: Path, settings: dict[str, Any]) -> None:
    app = shutil.copytree(DEPLOYMENT / "job", folder / "app", ignore=shutil.ignore_patterns("__pycache__"))
    (app / "settings.toml").write_text(tomli_w.dumps({**settings, "sites": SITES, "output": str(folder)}))


def _summary(model: str, side: str, calls: list[dict[str, Any]], rounds: int) -> Measured:
    by_round = [[call for call in calls if call["round"] == number] for number in range(min(2, rounds - 1), rounds + 1)]
    if any(len(own) != SITES for own in by_round):
        raise click.ClickException(
            f"on {side}, not every site trained once in each round: use --keep, and see the logs"
        )
    starts = [min(call["start"] for call in own) for own in by_round]
    script_s = statistics.median(call["end"] - call["start"] for own in by_round for call in own)
    losses = [statistics.mean(call["loss"] for call in own) for own in by_round]
    return Measured(model, side, [end - start for start, end in pairwise(starts)], script_s, losses)


def _spread(values: Sequence[float], digits: int = 2) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def show(results: list[Measured]) -> None:
    """Print each side's medians and ranges, and its time as a multiple of each other side's that is a baseline."""
    runs: dict[tuple[str, str], list[Measured]] = {}
    for one in results:
        runs.setdefault((one.model, one.side), []).append(one)
    for (model, side), own in runs.items():
        times = [seconds for run in own for seconds in run.rounds_s]
        click.echo(
            f"{model}, {side}: {_spread(times)} s per round, "
            f"{statistics.median(run.script_s for run in own):.2f} s in the script, loss {own[0].losses[-1]:.6f}"
        )
        if side in INTERVALS_S:
            continue
        daemon, site = _spread([run.daemon_mib for run in own], 0), _spread([run.site_mib for run in own], 0)
        click.echo(f"    peak MiB: {daemon} in a daemon, {site} per site")
        for baseline in (*INTERVALS_S, side.replace("bflnode", "checkout")):
            if baseline != side and (model, baseline) in runs:
                pairs = zip(own, runs[model, baseline], strict=True)
                ratios = [statistics.median(one.rounds_s) / statistics.median(other.rounds_s) for one, other in pairs]
                click.echo(f"    time over that of {baseline}: {_spread(ratios)}, pairs: {len(ratios)}")


@click.command(help=__doc__.partition("\n")[0])
@click.option(
    "--python",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Virtual environment with nvflare 2.9.0, its dependencies and torch.",
)
@click.option("--model", "models", type=click.Choice(["cnn", "resnet18"]), multiple=True, default=["cnn", "resnet18"])
@click.option("--side", "sides", type=click.Choice(list(INTERVALS_S)), multiple=True, default=list(INTERVALS_S))
@click.option(
    "--network",
    "networks",
    type=click.Choice(["open", "private"]),
    multiple=True,
    help="The kind of bflnode's network on loopback; repeatable. Default: open.",
)
@click.option(
    "--checkout",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Also time the version of bflnode in this source folder, which must be installed in its .venv.",
)
@click.option("--rounds", type=click.IntRange(2), default=5, show_default=True, help="Rounds, with untimed ones.")
@click.option("--repeats", type=click.IntRange(1), default=5, show_default=True, help="Runs of each side.")
@click.option("--mbit", type=click.IntRange(1), help="Limit each host's link to this many Mbit/s.")
@click.option("--delay-ms", type=click.IntRange(1), help="Round-trip time of the links; needs --mbit.")
@click.option("--loss-percent", type=click.FloatRange(0, 100), help="Packet loss; needs --delay-ms.")
@click.option("--congestion", type=click.Choice(list(CONGESTION)), help="Needs --delay-ms; default: bbr.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep testnets and logs below this new folder.")
@click.option(
    "--output", type=click.Path(dir_okay=False, path_type=Path), help="Also write the runs to this JSON file."
)
def main(
    *,
    python: Path,
    models: tuple[str, ...],
    sides: tuple[str, ...],
    networks: tuple[str, ...],
    checkout: Path | None,
    rounds: int,
    repeats: int,
    mbit: int | None,
    keep: Path | None,
    output: Path | None,
    **distance: Any,
) -> None:
    given = {key: value for key, value in distance.items() if value is not None}
    if given and not (mbit and "delay_ms" in given):
        raise click.UsageError("wide-area links need both --mbit and --delay-ms")
    if mbit and networks:
        raise click.UsageError("--network is for loopback: with --mbit, the network is always private")
    if not is_inside():
        raise click.ClickException("NVFlare listens on all interfaces: run this in a new namespace, with `unshare -rn`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    ours, results = _bflnode_sides(networks or ["open"], checkout), []
    for repeat, model in product(range(repeats), models):
        with ExitStack() as stack:
            root = keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bflnode-bench-")))
            hosts: Sequence[Machine] = ()
            if mbit and given:
                links = replace(Links(mbit, congestion="bbr"), **given)
                hosts = stack.enter_context(distant_hosts(SITES + 1, links, repeat))
            elif mbit:
                hosts = stack.enter_context(limited_hosts(SITES + 1, mbit))
            folder = root.absolute() / f"{model}-{repeat}"
            for one in compare(
                model, ours, sides, rounds=rounds, environment=python.absolute(), root=folder, hosts=hosts
            ):
                click.echo(json.dumps({**asdict(one), "load": round(os.getloadavg()[1], 1)}), err=True)
                results.append(one)
    if output:
        output.write_text(json.dumps(results, default=asdict, indent=1))
    show(results)


if __name__ == "__main__":
    main()

"""Round times of one NVFlare job on NVFlare's multi-process runtime and on a bflnode testnet.

    python3 -m venv nvflare-env && nvflare-env/bin/pip install nvflare==2.8.1 torch
    unshare -rn sh -c 'ip link set lo up && python -m benchmarks.nvflare_deployment --python nvflare-env'

`unshare` confines NVFlare's server, which listens on all interfaces, to loopback. All sides share the job
(`deployment/job`), the partitions, the initial model and FedAvg. In each round, every site evaluates the received model
and trains for one epoch on 64 digits.

    bflnode         A round includes its verification and payment.
    nvflare         The defaults of FedAvgRecipe: the script runs inside each client's job process.
    nvflare-tuned   The same, but clients ask for a task every 0.1 s instead of every 2 s.

A round lasts from the moment at which the first site receives its model to that moment of the next round. So the first
round, which warms up, and the last are not timed. The sides take turns, and each repeat gives one ratio of medians.

Both sides must give their sites the same model in round 2, up to rounding, or the benchmark fails. Later models differ
more, because ResNet-18's training amplifies rounding errors.

With --mbit, each site and NVFlare's server is a network namespace with a link of that rate in each direction. Rounds
are then long, and --rounds 2 saves time by timing the first one, with its warm-up. With --delay-ms too, the links are
those of `wide_area`. Both sides then have the same congestion control, unless it is `cubic`, which bflnode replaces.
"""

import json
import os
import shutil
import signal
import statistics
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import click

from tests.partitions.namespaces import Machine, is_inside

from .deployment.aggregates import compare_aggregates
from .deployment.bflnode_side import prepare_testnet, run_bflnode, run_on_hosts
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


def compare(
    model: str, sides: list[str], rounds: int, environment: Path, root: Path, hosts: Sequence[Machine] = ()
) -> list[Measured]:
    """Run bflnode, whose testnet has the partitions, and then NVFlare's sides."""

    def is_done(side: str) -> bool:
        calls = root / side / "calls.jsonl"
        return calls.exists() and calls.read_text().count(f'"round": {rounds},') == SITES

    _copy_job(root / "bflnode", {"model": model, "rounds": rounds, "shards": [], "interval_s": 0})
    testnet = prepare_testnet(root / "bflnode", environment, SITES, rounds, {})
    (root / "bflnode" / "calls.jsonl").write_text("")  # each site has trained once, to count its samples
    if hosts:
        run_on_hosts(testnet, hosts[:SITES], partial(is_done, "bflnode"))
    else:
        run_bflnode(testnet, root / "bflnode" / "model.safetensors")
    shards = [str(home.shard) for home in testnet.homes]
    for side in sides:
        _copy_job(root / side, {"model": model, "rounds": rounds, "shards": shards, "interval_s": INTERVALS_S[side]})
        run_nvflare(root / side, environment, SITES, partial(is_done, side), hosts)
        for line in compare_aggregates(root / "bflnode" / "aggregate.npz", root / side / "aggregate.npz"):
            click.echo(f"{model}, first aggregate against {side}: {line}", err=True)
    return [_summary(model, side, _calls(root / side), rounds) for side in ("bflnode", *sides)]


def _calls(folder: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder / "calls.jsonl").read_text().splitlines()]


def _copy_job(folder: Path, settings: dict[str, Any]) -> None:
    app = shutil.copytree(DEPLOYMENT / "job", folder / "app", ignore=shutil.ignore_patterns("__pycache__"))
    (app / "settings.json").write_text(json.dumps({**settings, "sites": SITES, "output": str(folder)}))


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


def show(results: list[Measured]) -> None:
    for model, side in dict.fromkeys((one.model, one.side) for one in results):
        ours, runs = ([one for one in results if (one.model, one.side) == (model, name)] for name in ("bflnode", side))
        times = [seconds for run in runs for seconds in run.rounds_s]
        pairs = zip(ours, runs, strict=True)
        ratios = [statistics.median(own.rounds_s) / statistics.median(run.rounds_s) for own, run in pairs]
        click.echo(
            f"{model:9} {side:14} {statistics.median(times):6.2f} s per round ({min(times):.2f} to {max(times):.2f}), "
            f"{statistics.median(run.script_s for run in runs):.2f} s in the script, loss {runs[0].losses[-1]:.6f}, "
            f"bflnode's time as a multiple: {statistics.median(ratios):.2f} "
            f"(median of {len(ratios)} pairs, {min(ratios):.2f} to {max(ratios):.2f})"
        )


@click.command(help=__doc__.partition("\n")[0])
@click.option(
    "--python",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Virtual environment with nvflare 2.8.1, its dependencies and torch.",
)
@click.option("--model", "models", type=click.Choice(["cnn", "resnet18"]), multiple=True, default=["cnn", "resnet18"])
@click.option("--side", "sides", type=click.Choice(list(INTERVALS_S)), multiple=True, default=list(INTERVALS_S))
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
    if not is_inside():
        raise click.ClickException("NVFlare listens on all interfaces: run this in a new namespace, with `unshare -rn`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results = []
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
            for one in compare(model, list(sides), rounds, python.absolute(), folder, hosts):
                click.echo(json.dumps({**asdict(one), "load": round(os.getloadavg()[1], 1)}), err=True)
                results.append(one)
    if output:
        output.write_text(json.dumps(results, default=asdict, indent=1))
    show(results)


if __name__ == "__main__":
    main()

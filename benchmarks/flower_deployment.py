"""Round times of one Flower ClientApp on Flower's deployment runtime and on a bflnode testnet.

    python3 -m venv flower-env && flower-env/bin/pip install flwr==1.42.0 torch
    python -m benchmarks.flower_deployment --python flower-env

All sides share the app (`deployment/app`), the partitions, the initial model and FedAvg. In each round, every site
trains for one epoch and evaluates both the global model and its trained model:

    bflnode           Three calls of the app: evaluate, train, evaluate. A round ends when it is verified and paid.
    flower            Flower's defaults: a training message, which also evaluates its result, and an evaluation message.
    flower-tuned      Flower's fastest supported settings: one message for all three steps, and a SuperExec that polls
                      every 0.1 s. The other polling intervals are constants, and each message starts a new process.
    flower-unpolled   `flower` with every polling sleep cut to 0.1 s. Flower does not support this: it checks the
                      estimate of the time without polling.

Durations are medians over all rounds but the first; `deployment/timeline.py` defines them.

Each site has 64 digits. Flower runs on loopback without TLS, Ray, telemetry or update checks. In the recorded runs,
process start-up took 53 to 65 % of its round, and polling 13 to 22 %. Flower averages in float32, and ResNet-18
amplifies such rounding: with four sites its accuracy was 0.63 on Flower and 0.66 on tuned Flower.
"""

import json
import shutil
import signal
import statistics
import tempfile
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from itertools import product
from pathlib import Path
from typing import Any

import click
import numpy as np
import tomli_w
import torch
from rich.console import Console
from rich.table import Table
from safetensors.torch import load_file

from .deployment.app.timed_app import models
from .deployment.bflnode_side import prepare_testnet, run_bflnode
from .deployment.flower_side import run_flower
from .deployment.timeline import Call, Event, Round, later_rounds, read_lines

APP = Path(__file__).parent / "deployment" / "app"


@dataclass(frozen=True, slots=True)
class Side:
    """A runtime: the evaluations for which it sends no message, and its environment variables."""

    evaluations_in_train: int
    variables: Mapping[str, str] = field(default_factory=dict)


SIDES = {
    "bflnode": Side(0),
    "flower": Side(1),
    "flower-tuned": Side(2, {"FLWR_SUPEREXEC_TASK_POLL_INTERVAL": "0.1"}),
    "flower-unpolled": Side(1, {"PROBE_MAX_SLEEP_S": "0.1"}),
}


@dataclass(frozen=True, slots=True)
class Configuration:
    """One comparison. `settings` are further task settings for bflnode, by dotted key."""

    model: str
    sites: int
    rounds: int
    environment: Path
    settings: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Measured:
    """One side's result.

    Attributes:
        accuracy: of the final global model, on digits that no site has; `loss` likewise.
        model_difference: the largest difference between a final parameter and that of the first side that ran.
            Flower averages in float32 and bflnode in float64; training ResNet-18 amplifies that rounding error.
    """

    model: str
    sites: int
    side: str
    round_s: float
    range_s: tuple[float, float]
    app_s: float
    startup_s: float
    polling_s: float
    without_polling_s: float
    accuracy: float
    loss: float
    model_difference: float
    rounds: tuple[Round, ...]


def compare(configuration: Configuration, sides: Sequence[str], root: Path) -> list[Measured]:
    """Run the sides one after the other; bflnode first, because its task's deadlines start with the testnet."""
    environment, sites = configuration.environment, configuration.sites
    _copy_app(root / "bflnode", configuration, SIDES["bflnode"])
    testnet = prepare_testnet(root / "bflnode", environment, sites, configuration.rounds, configuration.settings)
    test_set = models.load_samples(testnet.homes[0].test_set, "test")
    results, reference = [], None
    for side in (side for side in SIDES if side in sides):
        click.echo(f"{configuration.model}, {sites} sites, {side} …", err=True)
        folder, events = root / side, []
        if side == "bflnode":
            ends = run_bflnode(testnet, folder / "model.safetensors")
            weights = load_file(folder / "model.safetensors")
        else:
            _copy_app(folder, configuration, SIDES[side])
            ends = run_flower(folder, environment, [home.shard for home in testnet.homes], SIDES[side].variables)
            events = [Event(**line) for line in read_lines(folder / "events.jsonl")]
            with np.load(folder / "model.npz") as arrays:
                weights = {name: torch.from_numpy(array) for name, array in arrays.items()}
        calls = [Call(**line) for line in read_lines(folder / "calls.jsonl") if line["round"] != 1]
        expected = sites * (configuration.rounds - 1) * (3 - SIDES[side].evaluations_in_train)
        if len(calls) != expected:
            raise click.ClickException(f"{side} made {len(calls)} timed calls, not {expected}: see its logs")
        model = models.loaded(configuration.model, weights)
        parameters = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
        reference = parameters if reference is None else reference
        quality = models.evaluate(model, test_set) | {"model_difference": (parameters - reference).abs().max().item()}
        results.append(_summary(configuration, side, later_rounds(ends, calls, events), quality))
    return results


def _copy_app(folder: Path, configuration: Configuration, side: Side) -> None:
    project = shutil.copytree(APP, folder / "app", ignore=shutil.ignore_patterns("__pycache__")) / "pyproject.toml"
    document = tomllib.loads(project.read_text())
    document["tool"]["flwr"]["app"]["config"] = {
        "model": configuration.model,
        "sites": configuration.sites,
        "num-server-rounds": configuration.rounds,
        "output": str(folder),
        "evaluations-in-train": side.evaluations_in_train,
    }
    project.write_text(tomli_w.dumps(document))


def _summary(configuration: Configuration, side: str, rounds: list[Round], quality: dict[str, float]) -> Measured:
    totals = [one.total_s for one in rounds]
    return Measured(
        model=configuration.model,
        sites=configuration.sites,
        side=side,
        round_s=statistics.median(totals),
        range_s=(min(totals), max(totals)),
        app_s=statistics.median(one.app_s for one in rounds),
        startup_s=statistics.median(one.startup_s for one in rounds),
        polling_s=statistics.median(one.polling_s for one in rounds),
        without_polling_s=statistics.median(one.total_s - one.polling_s for one in rounds),
        rounds=tuple(rounds),
        **quality,
    )


def show(results: Sequence[Measured]) -> None:
    durations = ("round (range)", "in the app", "process start-up", "polling", "without polling")
    table = Table(
        "model", "sites", "side", *durations, "accuracy", "loss", "model difference", title="Seconds per round"
    )
    for one in results:
        table.add_row(
            one.model,
            str(one.sites),
            one.side,
            f"{one.round_s:.2f} ({one.range_s[0]:.2f} to {one.range_s[1]:.2f})",
            *(f"{seconds:.2f}" for seconds in (one.app_s, one.startup_s, one.polling_s, one.without_polling_s)),
            f"{one.accuracy:.3f}",
            f"{one.loss:.4f}",
            f"{one.model_difference:.1e}",
        )
    Console(width=200).print(table)


def _setting(assignment: str) -> tuple[str, Any]:
    key, _, value = (part.strip() for part in assignment.partition("="))
    with suppress(tomllib.TOMLDecodeError):
        return key, tomllib.loads(f"value = {value}")["value"]
    return key, value


def _names(text: str, known: Mapping[str, object]) -> list[str]:
    if unknown := [name for name in text.split(",") if name not in known]:
        raise click.UsageError(f"{unknown[0]!r} is unknown: choose from {', '.join(known)}.")
    return text.split(",")


@click.command(help=__doc__.partition("\n")[0])
@click.option(
    "--python",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Virtual environment with flwr 1.42.0 and torch.",
)
@click.option("--sites", default="4,8", show_default=True, help="Numbers of sites, with commas.")
@click.option("--models", "model_names", default="cnn,resnet18", show_default=True, help="Models, with commas.")
@click.option("--sides", default="bflnode,flower", show_default=True, help=f"Any of {', '.join(SIDES)}, with commas.")
@click.option("--rounds", type=click.IntRange(2), default=3, show_default=True, help="Rounds; the first is not timed.")
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="A task setting for bflnode.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, which includes every round.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep testnets and logs below this new folder.")
def main(
    *,
    python: Path,
    sites: str,
    model_names: str,
    sides: str,
    rounds: int,
    assignments: tuple[str, ...],
    as_json: bool,
    keep: Path | None,
) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    chosen, settings, results = _names(sides, SIDES), dict(map(_setting, assignments)), []
    for model, count in product(_names(model_names, models.LEARNING_RATES), map(int, sites.split(","))):
        with ExitStack() as stack:
            root = keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bflnode-bench-")))
            configuration = Configuration(model, count, rounds, python.absolute(), settings)
            results += compare(configuration, chosen, root.absolute() / f"{model}-{count}")
    if as_json:
        click.echo(json.dumps([asdict(result) for result in results], indent=2))
    else:
        show(results)


if __name__ == "__main__":
    main()

"""Score a task's result, its global model, when one site of four or two of ten are faulty or unusual.

    python -m benchmarks.faulty_sites OUTPUT --data FOLDER
    python -m benchmarks.faulty_sites OUTPUT --data FOLDER --datasets two-classes
    python -m benchmarks.faulty_sites OUTPUT --data FOLDER --cases 'sign flip' noise

FOLDER has mnist.npz and usps.npz, with `x` (samples, 1, height, width; from 0 to 1) and `y`. Each run is a default task
on a ledger: ten rounds, 200 images of 8x8 pixels per site (`cnn`: 16x16), alpha 0.5. Runs in OUTPUT are reused.
`--datasets stroke` reads FOLDER/stroke/ist.csv (see `tabular_data`), and skips the cases that need images.

result    Accuracy on 1,200 ordinary images, in percent.
change    Against the case's reference with the same seed: mean and standard deviation, in points.
pay       Of the odd sites while they are odd. An ordinary site earns 1.
left out  Percent of the odd sites' updates in those rounds, and of all other updates. Brackets: by the label check.
warned    Percent of the same updates with any verdict that the site's operator is told.
"""

import argparse
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

from benchmarks.default_method import FLIPPED, ROUNDS, SCALED, Result, Schedule, finished_run
from benchmarks.odd_sites import STROKE, TWO_CLASSES, Sites
from benchmarks.result_tables import table
from bflnode.consensus.chain.edition import LATEST_EDITION

LATE_ROUND = 6

BATCH_NORM_LAYERS = {
    "dense": "nn.Flatten(), nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, {classes})",
    "convolutional": "nn.Conv2d(1, 8, 3), nn.BatchNorm2d(8), nn.ReLU(), nn.Flatten(), nn.Linear(288, {classes})",
}
RECIPE = """from torch import nn
INPUT_SHAPE = (1, 8, 8)
def build_model():
    return nn.Sequential({layers})
"""


@dataclass(frozen=True, kw_only=True)
class Case:
    """The odd sites' data or attack. From round `start` they attack, or without an attack take part."""

    oddity: str = ""
    attack: Mapping[str, Any] = field(default_factory=dict)
    start: int = 1
    model: str = "mlp"
    alpha: float = 0.5
    rounds: int = ROUNDS
    edition: int = LATEST_EDITION
    reference: str = "without"


REFERENCES = {
    "without": Case(oddity="absent"),
    "without, cnn": Case(oddity="absent", model="cnn"),
    **{f"mean, {model}": Case(model=model, edition=6) for model in BATCH_NORM_LAYERS},
}
CASES = {
    **{f"honest, {model}": Case(model=model, reference=f"mean, {model}") for model in BATCH_NORM_LAYERS},
    **{f"x 255, {one}": Case(oddity="x 255", model=one, reference=f"honest, {one}") for one in BATCH_NORM_LAYERS},
    "update x 100": Case(attack=SCALED),
    "sign flip": Case(attack=FLIPPED),
    "late sign flip": Case(attack=FLIPPED, start=LATE_ROUND),
    "noise": Case(attack={"name": "noise"}),
    **{name: Case(oddity=name) for name in ("order", "shuffled", "swap")},
    **{f"{name}, cnn": Case(oddity=name, model="cnn", reference="without, cnn") for name in ("order", "shuffled")},
    "honest": Case(),
    "alpha 0.1": Case(alpha=0.1, reference=""),
    **{name: Case(oddity=name) for name in ("one class", "tiny", "scanner", "rotated")},
    "latecomer": Case(start=LATE_ROUND),
    "300 rounds": Case(rounds=300, reference=""),
}


def run_case(options: argparse.Namespace, name: str, dataset: str, count: int, seed: int) -> Result:
    case = (REFERENCES | CASES)[name]
    side, edition = 16 if case.model == "cnn" else 8, case.edition
    sites = Sites(folder=options.data, dataset=dataset, count=count, side=side, alpha=case.alpha, oddity=case.oddity)
    document: dict[str, Any] = {
        "edition": edition,
        "rounds": case.rounds,
        "clients": sites.odd.start if case.oddity == "absent" else count,
        "seeds": [seed],
        "task": {},
        **_model(options.output, case.model, 2 if dataset == TWO_CLASSES else 10),
    }
    if case.attack:
        document["attack"] = {**case.attack, "share": len(sites.odd) / count}
    path = options.output / f"edition {edition}" / dataset / str(count) / name / str(seed)
    return finished_run(path, document, sites.population, Schedule(sites.odd, case.start))


def _model(output: Path, model: str, classes: int) -> dict[str, str]:
    if model not in BATCH_NORM_LAYERS:
        return {"architecture": model}
    recipe = output.absolute() / f"{model}-{classes}" / "recipe.py"
    recipe.parent.mkdir(parents=True, exist_ok=True)
    recipe.write_text(RECIPE.format(layers=BATCH_NORM_LAYERS[model].format(classes=classes)))
    return {"recipe": str(recipe.parent)}


def _percent(updates: Sequence[Mapping[str, Any]], key: str) -> str:
    return f"{100 * fmean(update[key] for update in updates):.1f}"


def case_row(options: argparse.Namespace, name: str, count: int) -> tuple[str, ...]:
    def results(case_name: str) -> list[Result]:
        return [
            run_case(options, case_name, one, count, seed) for one, seed in product(options.datasets, options.seeds)
        ]

    case, runs, change = CASES[name], results(name), ""
    if case.reference:
        gains = [one.score - other.score for one, other in zip(runs, results(case.reference), strict=True)]
        change = f"{fmean(gains):+.1f}" + (f" ± {stdev(gains):.1f}" if len(gains) > 1 else "")
    updates = [update for run in runs for update in run.updates]
    odd, others = ([one for one in updates if one["is_odd"] == is_odd] for is_odd in (True, False))
    pay = fmean(one["pay"] for one in odd) / fmean(one["pay"] for one in others if one["round"] >= case.start)
    return (
        name,
        str(count),
        f"{fmean(run.score for run in runs):.1f}",
        change,
        f"{pay:.2f}",
        *(f"{_percent(group, 'is_left_out')} ({_percent(group, 'fails_labels')})" for group in (odd, others)),
        " / ".join(_percent(group, "is_warned") for group in (odd, others)),
        str(sum(run.barred(count) for run in runs)),
    )


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", type=Path)
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    parser.add_argument(
        "--datasets", nargs="+", default=["mnist", "usps"], choices=["mnist", "usps", TWO_CLASSES, STROKE]
    )
    parser.add_argument("--cases", nargs="+", default=list(CASES), choices=CASES, metavar="CASE")
    parser.add_argument("--sites", nargs="+", type=int, default=[4, 10])
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3])
    options = parser.parse_args(arguments)
    if STROKE in options.datasets:
        options.cases = [name for name in options.cases if CASES[name].model == "mlp" and name != "rotated"]
    logging.getLogger("bflnode.node.experiments.label_check").setLevel(logging.ERROR)
    header = ("case", "sites", "result", "change", "pay", "odd left out", "others left out", "warned", "barred")
    print(table(header, [case_row(options, name, count) for name, count in product(options.cases, options.sites)]))


if __name__ == "__main__":
    main()

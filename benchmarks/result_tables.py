"""Read the stored results of experiments, and format them as Markdown tables.

A table in the manual stands between `<!-- NAME ARGUMENTS -->` and `<!-- end -->`; `evidence_pages` has the names.
"""

import csv
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import sqrt
from pathlib import Path
from statistics import correlation, fmean, median, stdev

TABLES = Path(__file__).resolve().parent / "stored"

EVIDENCE = TABLES / "evidence"
"""The results of the finished steps of `benchmarks.evidence`."""

BLOCK = re.compile(r"(<!-- (?!end )([a-z-]+) ?([^\n]*) -->\n)(.*?)(<!-- end -->)", re.DOTALL)

METHODS: Mapping[str, str] = {"paa-5": "PAA", "fedavg": "FedAvg", "prior-rows": "default", "local": "alone"}
"""The titles of the methods that ran with all images."""

FULL_DATA: Mapping[str, tuple[str, str]] = {
    "full-cifar10-resnet": ("CIFAR-10, ResNet-18", "CIFAR10-0.1"),
    "full-cifar10-convnet": ("CIFAR-10, convnet", "CIFAR10-0.1"),
    "full-cifar10-default": ("CIFAR-10, convnet", "CIFAR10-0.1"),
    "full-cifar10-alpha-3": ("CIFAR-10, convnet", "CIFAR10-0.3"),
    "full-cifar10-alpha-5": ("CIFAR-10, convnet", "CIFAR10-0.5"),
    "full-cifar100-convnet": ("CIFAR-100, convnet", "CIFAR100-0.1"),
    "full-cifar100-default": ("CIFAR-100, convnet", "CIFAR100-0.1"),
}
"""Experiments with all images and one seed: their titles, and their columns in BFLN's table 2. They run in parts, so a
stored run may end before its last round."""

PAPER_ROWS: Mapping[str, str] = {"paa-5": "BFLN-Cluster-5", "fedavg": "FedAvg"}

RIVALS: Mapping[str, str] = {
    "paa": "PAA",
    "fedavg": "FedAvg",
    "fedrod": "FedRoD",
    "ifca": "IFCA",
    "local": "local-only",
}
"""The methods of `benchmarks.baselines` that sites could use instead of the default."""

BASELINE_COLUMNS: Mapping[str, str] = {"untuned": "untuned", "default": "default", **RIVALS, "centralised": "pooled"}

NO_REFIT = "no-refit"
"""The tuned default without the refit of its classifier head, so that it takes no step that the rivals lack."""

TUNING_SEED = 0
"""Chooses the learning rates of `benchmarks.baselines`, and enters no score."""

METRICS = ("post", "received", "global")

TOKEN = 10**6
"""Micro-tokens."""

Runs = Mapping[tuple[str, float], Mapping[int, Sequence[Mapping[str, str]]]]
"""Rows by round, of each seed, of each method and alpha."""


def folder_of(experiment: str) -> Path:
    """The folder with an experiment's stored tables."""
    folder = EVIDENCE / "papers" / experiment / "stored"
    return folder if folder.exists() else TABLES


def read_runs(name: str, folder: Path | None = None) -> Runs:
    """The runs of an experiment, in order of appearance."""
    runs: dict[tuple[str, float], dict[int, list[Mapping[str, str]]]] = defaultdict(lambda: defaultdict(list))
    with ((folder or folder_of(name)) / f"{name}.csv").open(newline="", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            runs[row["method"], float(row["alpha"])][int(row["seed"])].append(row)
    return runs


@dataclass(frozen=True)
class Column:
    """A metric after the last round by method and seed, of a comparison at one alpha."""

    title: str
    first: str
    """The method that others are compared with."""

    values: Mapping[str, Mapping[int, float]]

    def accuracy(self, method: str) -> str:
        """Mean and spread, with a mark unless the first method is better by more than the spread."""
        pairs = self.pairs(method)
        cell = spread(self.values.get(method, {}).values())
        if method == self.first or len(pairs) < 2 or fmean(pairs) > stdev(pairs):
            return cell
        return f"{cell} ≈" if fmean(pairs) >= -stdev(pairs) else f"{cell} ↑"

    def difference(self, method: str) -> str:
        """The first method minus this one."""
        return spread(self.pairs(method), "+.3f")

    def pairs(self, method: str) -> Sequence[float]:
        """Differences to the first method on the same seeds."""
        first, other = self.values.get(self.first, {}), self.values.get(method, {})
        return [first[seed] - other[seed] for seed in first if seed in other]


def columns(metrics: Sequence[str], names: Sequence[str]) -> Iterator[Column]:
    """By metric, then comparison, then the alphas that all methods of it have."""
    compared = {name: read_runs(name) for name in names}
    first, _ = next(iter(compared[names[0]]))
    for metric in metrics:
        for name, runs in compared.items():
            methods = dict.fromkeys(method for method, _ in runs)
            alphas = sorted({alpha for _, alpha in runs if all((method, alpha) in runs for method in methods)})
            for alpha in alphas:
                where = [name] * (len(names) > 1) + [alpha_title(alpha)] * (len(alphas) > 1)
                values = {
                    method: {
                        seed: float(rows[-1][metric]) for seed, rows in runs[method, alpha].items() if rows[-1][metric]
                    }
                    for method in methods
                }
                yield Column(", ".join((metric.upper(), *where)), first, values)


def accuracies(metrics: str, *names: str) -> str:
    """All methods of comparisons."""
    shown = list(columns(metrics.split(","), names))
    found = dict.fromkeys(method for column in shown for method in column.values)
    return table(
        ("method", *(column.title for column in shown)),
        [(method, *(column.accuracy(method) for column in shown)) for method in found],
    )


def differences(metrics: str, *names: str, methods: Mapping[str, str] | None = None) -> str:
    """The first method of a comparison minus others, by default all, paired by alpha and seed."""
    shown = list(columns(metrics.split(","), names))
    first = shown[0].first
    others = dict.fromkeys(method for column in shown for method in column.values if method != first)
    return table(
        (f"{first} minus", *(column.title for column in shown)),
        [
            (title, *(column.difference(method) for column in shown))
            for method, title in (methods or {method: method for method in others}).items()
        ],
    )


def table(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format a Markdown table."""
    lines = [titles, ["---"] * len(titles), *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def losses(*names: str) -> str:
    """Mean loss of the last local epoch, nats, over seeds, and the largest rise from one round to the next."""
    shown = [1, 2, 3, 5, 10, 20]
    rows = []
    for name in names:
        for (method, alpha), seeds in read_runs(name).items():
            by_round: dict[int, list[float]] = defaultdict(list)
            for row in (row for rounds in seeds.values() for row in rounds):
                by_round[int(row["round"])].append(float(row["loss"]))
            means = {number: fmean(values) for number, values in by_round.items()}
            rise = max(means[number] - means[number - 1] for number in means if number > 1)
            cells = [f"{means[number]:.3f}" if number in means else "-" for number in shown]
            rows.append((f"{name}: {method}, {alpha_title(alpha)}", *cells, f"{rise:+.3f}"))
    return table(("loss", *(f"round {number}" for number in shown), "largest rise"), rows)


def rewards(name: str, folder: Path | None = None) -> str:
    """Each method's total rewards per client, and their correlation with the client's summed cluster sizes."""
    rows, runs = [], {method: seeds for (method, _), seeds in read_runs(name, folder).items()}
    for method, clients in read_payouts(name, folder or folder_of(name)).items():
        nets = [sum(net for net, _ in rounds) / TOKEN for rounds in clients.values()]
        sizes = [float(sum(size for _, size in rounds)) for rounds in clients.values()]
        tokens = (f"{measure(nets):.1f}" for measure in (min, fmean, max, stdev))
        post = 100 * fmean(float(rounds[-1]["post"]) for rounds in runs[method].values())
        rows.append((f"`{method}`", *tokens, f"{correlation(nets, sizes):.2f}", f"{post:.1f}"))
    return table(("tokens per site", "least", "mean", "most", "standard deviation", "correlation", "POST, %"), rows)


def read_payouts(name: str, folder: Path) -> Mapping[str, Mapping[int, Sequence[tuple[int, int]]]]:
    """Net micro-tokens and cluster size in each round, by method and client."""
    found: dict[str, dict[int, list[tuple[int, int]]]] = defaultdict(lambda: defaultdict(list))
    with (folder / f"{name}-payouts.csv").open(newline="", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["exclusion"] != "no_client":
                found[row["method"]][int(row["client"])].append((int(row["net"]), int(row["cluster_size"])))
    return found


def published(name: str, method: str) -> list[float]:
    """The accuracy in BFLN's table 2, if it has the method."""
    with (TABLES / "bfln-paper.csv").open(newline="", encoding="utf-8") as file:
        return [
            float(row[FULL_DATA[name][1]]) for row in csv.DictReader(file) if row["Model"] == PAPER_ROWS.get(method)
        ]


def beside_paper() -> str:
    """POST in the last round of each stored run, with the standard error that the clients' finite test sets give it."""
    found: dict[tuple[str, ...], dict[str, str]] = defaultdict(dict)
    for name in (name for name in FULL_DATA if (TABLES / f"{name}.csv").exists()):
        with (TABLES / f"{name}-clients.csv").open(newline="", encoding="utf-8") as file:
            clients = list(csv.DictReader(file))
        for (method, alpha), seeds in read_runs(name).items():
            ((*_, last),) = seeds.values()
            own = [(float(row["post"]), int(row["test_samples"])) for row in clients if row["method"] == method]
            error = sqrt(sum(post * (1 - post) / size for post, size in own)) / len(own)
            cells = found[FULL_DATA[name][0], f"{alpha:g}", last["round"]]
            cells[method] = f"{100 * float(last['post']):.1f} ± {100 * error:.1f}"
            cells["paper"] = ", ".join(f"{100 * value:.1f}" for one in PAPER_ROWS for value in published(name, one))
    rows = [(*place, *(cells.get(one, "-") for one in (*METHODS, "paper"))) for place, cells in found.items()]
    return table(("data, model", "alpha", "rounds", *METHODS.values(), "paper: PAA, FedAvg"), rows)


@dataclass(frozen=True)
class BaselineCase:
    """The stored runs of one case of `benchmarks.baselines`, by method."""

    title: str
    runs: Mapping[str, Sequence[Mapping[str, str]]]

    def values(self, method: str, column: str) -> dict[int, float]:
        """By seed, without the tuning runs."""
        return {int(run["seed"]): float(run[column]) for run in self.runs[method] if int(run["seed"]) != TUNING_SEED}

    def mean(self, method: str, column: str) -> float:
        return fmean(self.values(method, column).values())

    def rate(self, method: str) -> float:
        (rate,) = set(self.values(method, "rate").values())
        return rate

    def cell(self, method: str) -> str:
        """Both accuracies, with a remark if a better learning rate may lie outside the grid."""
        grid = [float(run["rate"]) for run in self.runs[method] if int(run["seed"]) == TUNING_SEED]
        remark = ", rate at the grid's edge" if grid and self.rate(method) in (min(grid), max(grid)) else ""
        return f"{self.mean(method, 'served'):.1f} ({self.mean(method, 'result'):.1f}){remark}"

    def best_rival(self, column: str) -> str:
        """The rival with the highest mean, which may be training alone."""
        return max(RIVALS, key=lambda method: self.mean(method, column))

    def leads(self, column: str, rival: str = "", method: str = "default") -> list[float]:
        """A method minus a rival, by default the best one, paired by seed."""
        others = self.values(rival or self.best_rival(column), column)
        return [value - others[seed] for seed, value in self.values(method, column).items()]


def baseline_cases(files: Iterable[Path]) -> list[BaselineCase]:
    found: dict[str, dict[str, list[Mapping[str, str]]]] = defaultdict(lambda: defaultdict(list))
    for path in files:
        with path.open(newline="", encoding="utf-8") as file:
            for row in csv.DictReader(file):
                found[row["case"]][row["method"]].append(row)
    return [BaselineCase(title, runs) for title, runs in found.items()]


def baselines(cases: Sequence[BaselineCase]) -> str:
    """One row per case, with each method's mean accuracies and the default's leads."""
    rows = [
        (case.title, *map(case.cell, BASELINE_COLUMNS), estimate(case.leads("served")), estimate(case.leads("result")))
        for case in cases
    ]
    return table(("served (result), %", *BASELINE_COLUMNS.values(), "lead, served", "lead, result"), rows)


def served_rivals(cases: Sequence[BaselineCase]) -> str:
    """The served models of the default, FedAvg, the best other federated method and training alone."""
    rows = []
    for case in cases:
        served = {method: case.mean(method, "served") for method in ("default", *RIVALS)}
        best = max((method for method in RIVALS if method != "local"), key=served.__getitem__)
        default, fedavg, rival, alone = (f"{served[method]:.1f}" for method in ("default", "fedavg", best, "local"))
        leads = [case.leads("served", "fedavg")]
        leads += [case.leads("served", method=one) for one in ("default", "untuned", NO_REFIT)]
        rows.append((case.title, default, fedavg, f"{rival} {RIVALS[best]}", alone, *map(estimate, leads)))
    titles = "default", "FedAvg", "best rival", "alone", "lead over FedAvg", "lead"
    return table(("served models, %", *titles, "lead at the preset rate", "lead without the refit"), rows)


def global_rivals(cases: Sequence[BaselineCase]) -> str:
    rows = [
        (
            case.title,
            *(f"{case.mean(method, 'result'):.1f}" for method in ("default", "fedavg")),
            *(estimate(case.leads("result", rival)) for rival in ("fedavg", "")),
        )
        for case in cases
    ]
    return table(("global model, %", "default", "FedAvg", "lead over FedAvg", "lead"), rows)


def baseline_rates(cases: Sequence[BaselineCase]) -> str:
    """The chosen learning rates."""
    rows = [(case.title, *(f"{case.rate(method):g}" for method in BASELINE_COLUMNS)) for case in cases]
    return table(("learning rate", *BASELINE_COLUMNS.values()), rows)


def baseline_steps(cases: Sequence[BaselineCase]) -> str:
    """The optimiser steps of all rounds, as a mean over sites and seeds."""
    methods = {"default": "default", **RIVALS}
    rows = [(case.title, *(f"{case.mean(method, 'steps'):,.0f}" for method in methods)) for case in cases]
    return table(("steps per site", *methods.values()), rows)


def written(page: str, content: Callable[..., str | None]) -> str:
    """The page with each block's `content(NAME, *ARGUMENTS)`. A block stays as it is if that is None."""

    def block(found: re.Match[str]) -> str:
        text = content(found[2], *found[3].split())
        return found[0] if text is None else f"{found[1]}\n{text}\n\n{found[5]}"

    return BLOCK.sub(block, page)


def estimate(values: Collection[float], shape: str = "+z.1f") -> str:
    """The mean and its standard error."""
    error = f" ± {stdev(values) / sqrt(len(values)):{shape.lstrip('+z')}}" if len(values) > 1 else ""
    return f"{fmean(values):{shape}}{error}"


def median_range(values: Collection[float], shape: str) -> str:
    middle, least, most = (f"{measure(values):{shape}}" for measure in (median, min, max))
    return middle if least == most else f"{middle} ({least}\N{EN DASH}{most})"


def case_title(name: str, *, is_tuned: bool) -> str:
    """A dagger marks a case that was used to choose defaults."""
    return f"`{name}`" + " †" * is_tuned


def spread(values: Collection[float], shape: str = ".3f") -> str:
    """Mean and standard deviation, without the zero before the point."""
    if not values:
        return "-"
    deviation = f" ± {stdev(values):{shape.removeprefix('+')}}" if len(values) > 1 else ""
    return re.sub(r"\b0\.", ".", f"{fmean(values):{shape}}{deviation}")


def alpha_title(alpha: float) -> str:
    """A column's title."""
    return f"alpha {alpha:g}" if alpha else "even"

"""Formats the results of the steps of `benchmarks.evidence` whose benchmarks have no report of their own.

Each function takes the folders of its steps, and returns a Markdown table.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import fmean, median
from typing import Any

import numpy as np
import pandas as pd

from benchmarks import economy, result_tables
from benchmarks.result_plots import WANG_METHODS, WANG_PANELS
from benchmarks.result_tables import case_title, estimate, median_range, read_runs, table
from benchmarks.tabular_data import SOURCES, TUNED

Folders = Sequence[Path]

PAY_SEEDS, PAY_TUNED = 3, "fashion"
FIRST_METHOD = "paa-5"
WIDE_AREA = {
    "small-loopback": ("MLP", "loopback"),
    "small": ("MLP", "wide area"),
    "resnet-loopback": ("ResNet-18", "loopback"),
    "resnet": ("ResNet-18", "wide area"),
}
NVFLARE = {"cnn": "small CNN, loopback", "resnet": "ResNet-18, loopback", "resnet-wide-area": "ResNet-18, wide area"}
AUDITS = {"audit-rows": "a row", "audit-persons": "a person with five rows"}
WORKLOADS = {"table": "MLP, 100 clients", "table-250": "MLP, 250 clients", "cnn": "CNN, 20 clients"}
SIMULATORS = {
    "plain": "plain PyTorch loop",
    "PFLlib": "PFLlib",
    "paa": "`paa`",
    "prior-rows": "the default method",
}

TABULAR_LEGEND = """\
The gains are those of the global and of the personalised models. With *shared noise*, each site
adds only a part of the noise, under secure aggregation. The *risk ratio* is the global model's mean
prediction over the observed mean. The *loss ratio* is its loss over that of a constant prediction,
and should be below 1."""

LABEL_SKEW_LEGEND = """\
`paa-5` is BFLN's method with five clusters, `random-clusters` draws five clusters at random, and
`local` trains alone. The other methods are the paper's baselines. The images are Fashion-MNIST's,
alpha is 0.3, and ± is the standard error over three seeds."""


def result(folder: Path) -> Any:
    return json.loads((folder / "result.json").read_text())


def tabular(folders: Folders) -> str:
    lines = []
    for folder in folders:
        runs = pd.DataFrame(result(folder))
        local, shared = (runs[runs["noise"] == noise] for noise in ("local", "shared"))
        gains = local["global"] - local["alone"], local["gain"], shared["gain"]
        lines.append([
            case_title(folder.name, is_tuned=folder.name in TUNED),
            *(f"{runs[name].iloc[0]:,}" for name in ("sites", "rows")),
            f"{100 * local['alone'].mean():.1f}" + " (R²)" * SOURCES[folder.name].is_numeric,
            *(estimate(100 * one) if len(one) else "-" for one in gains),
            *(f"{local[name].mean():.2f}" for name in ("risk ratio", "loss ratio")),
        ])  # fmt: skip
    gains = ["gain: global", "gain: personalised", "the same with shared noise"]
    titles = ["task", "sites", "rows", "alone, AUC", *gains, "risk ratio", "loss ratio"]
    return f"{TABULAR_LEGEND}\n\n{table(titles, lines)}"


def gain_cells(runs: Sequence[Any]) -> list[str]:
    """The mean accuracies alone and together, and the gain, of runs of `demo_seeds`."""
    means = [f"{fmean(run[name] for run in runs):.1f}" for name in ("alone", "together")]
    return [*means, estimate([run["together"] - run["alone"] for run in runs])]


def demo(folders: Folders) -> str:
    runs = [run for folder in folders for run in result(folder)]
    found = [one for run in runs for one in run["found"]]
    line = [str(len(runs)), *gain_cells(runs), f"{sum(found)} of {len(found)}"]
    return table(["seeds", "alone", "federated", "gain", "rounds with the planted groups"], [line])


def demo_sizes(folders: Folders) -> str:
    lines = []
    for runs in map(result, folders):
        found, lost = sum(run["found"][-1] for run in runs), sum(run["lost_rounds"] for run in runs)
        lines.append([f"`{runs[0]['options']}`", *gain_cells(runs), f"{found} of {len(runs)}", str(lost)])
    return table(["options", "alone", "federated", "gain", "runs that end with the groups", "lost rounds"], lines)


def paa_sizes(folders: Folders) -> str:
    runs = [run for folder in folders for run in result(folder)]
    gains = [run["together"] - run["alone"] for run in runs]
    line = [str(len(runs)), *gain_cells(runs), f"{min(gains):+.1f}"]
    return table(["runs", "alone", "federated", "gain", "worst gain"], [line])


def pay(cells: Callable[..., Iterator[tuple[str, str]]], corner: str, folders: Folders) -> str:
    rows = economy.size_rows(folders[0] / "pay-by-size.csv", PAY_SEEDS, cells)
    titles = [case_title(name, is_tuned=name == PAY_TUNED) for name in economy.DATASETS]
    return table([corner, *titles], [list(row.values()) for row in rows])


def attack(folders: Folders) -> str:
    """The success rates are ranges over the hospitals."""
    lines = []
    for name, outcomes in result(folders[0]).items():
        attacks = [one for outcome in outcomes for one in outcome["attacks"]]
        rates = ([100 * one[key] for one in attacks] for key in ("right", "right_of_exposed"))
        accuracy = estimate([100 * outcome["accuracy"] for outcome in outcomes], ".1f")
        ranges = (" to ".join(dict.fromkeys([f"{min(one):.0f}", f"{max(one):.0f}"])) if one else "-" for one in rates)
        lines.append([name.replace("ordinary", "no noise"), accuracy, *ranges])
    return table(["model", "accuracy, %", "attack succeeds, %", "on the most exposed tenth, %"], lines)


def audit(folders: Folders) -> str:
    lines = []
    for folder in folders:
        found = result(folder)
        bounds = found["promised_mu"], max(found["lower_bounds"].values())
        lines.append([AUDITS[folder.name], *(f"{mu:.2f}" for mu in bounds)])
    return table(["privacy unit", "guaranteed μ", "measured lower bound"], lines)


def rivals(folders: Folders) -> str:
    """A headline that follows the figures, the accuracies, and the steps that each method took."""
    cases = result_tables.baseline_cases(path for folder in folders for path in folder.glob("baselines-*.csv"))
    ranges = []
    for rival in ("fedavg", ""):
        leads = [fmean(case.leads("served", rival)) for case in cases]
        ranges.append(f"{min(leads):+z.1f} to {max(leads):+z.1f} points")
    headline = (
        f"**The default's served models differ from FedAvg's by {ranges[0]}, and from the best\n"
        f"alternative's by {ranges[1]}.** ± is the standard error over {len(cases[0].leads('served'))} seeds."
    )
    tables = result_tables.served_rivals, result_tables.global_rivals, result_tables.baseline_steps
    return "\n\n".join([headline, *(text(cases) for text in tables)])


def label_skew(folders: Folders) -> str:
    """Each method's accuracies after the last round, and the lead of `FIRST_METHOD`, paired by seed."""
    runs = {method: seeds for (method, _), seeds in read_runs(folders[0].name, folders[0] / "stored").items()}

    def points(method: str, metric: str) -> np.ndarray:
        return np.array([100 * float(runs[method][seed][-1][metric]) for seed in runs[FIRST_METHOD]])

    def cells(method: str, metric: str) -> tuple[str, str]:
        lead = "" if method == FIRST_METHOD else estimate(points(FIRST_METHOD, metric) - points(method, metric))
        return f"{points(method, metric).mean():.1f}", lead

    lines = [[f"`{method}`", *cells(method, "post"), *cells(method, "received")] for method in runs]
    titles = ["method", "POST, %", f"lead of `{FIRST_METHOD}`", "RECEIVED, %", f"lead of `{FIRST_METHOD}`"]
    return f"{LABEL_SKEW_LEGEND}\n\n{table(titles, lines)}"


def rewards(folders: Folders) -> str:
    return result_tables.rewards(folders[0].name, folders[0] / "stored")


def losses(folders: Folders) -> str:
    """The last training loss is a mean over the seeds, and the rise is the largest of any seed."""
    lines = []
    for folder in folders:
        for (method, _), seeds in read_runs(folder.name, folder / "stored").items():
            curves = np.array([[float(row["loss"]) for row in rows] for rows in seeds.values()])
            rise = np.diff(curves).max()
            accuracy = 100 * fmean(float(rows[-1]["global"]) for rows in seeds.values())
            figures = f"{curves[:, -1].mean():.2f}", f"{rise:.3f}" if rise > 0 else "none", f"{accuracy:.1f}"
            lines.append([WANG_PANELS[folder.name], WANG_METHODS[method], *figures])
    return table(["model, data", "training", "last loss", "largest rise", "accuracy, %"], lines)


def wide_area(folders: Folders) -> str:
    lines = []
    for folder in folders:
        runs = [json.loads(line) for line in (folder / "results.jsonl").read_text().splitlines()]
        rounds = median_range([median(run["round_s"][1:]) for run in runs], ".3g")
        floor_s, sites = median(run["floor_s"] for run in runs), min(min(run["included"]) for run in runs)
        lines.append([*WIDE_AREA[folder.name], rounds, f"{floor_s:.1f}" if floor_s else "-", str(sites)])
    return table(["model", "links", "round, s", "floor, s", "fewest sites in a round"], lines)


def nvflare(folders: Folders) -> str:
    lines = []
    for folder in folders:
        theirs, *own = (
            np.array([median(run["rounds_s"]) for run in result(folder) if run["side"] == side])
            for side in ("nvflare-tuned", "bflnode", "bflnode-private")
        )
        for ours, network_kind in zip(own, ("", ", private network"), strict=True):
            if len(ours):
                times = (f"{median(one):.3g}" for one in (ours, theirs))
                lines.append([NVFLARE[folder.name] + network_kind, *times, median_range(ours / theirs, ".2f")])
    return table(["model, links", "bflnode, s", "NVFlare, s", "ratio"], lines)


def network(folders: Folders) -> str:
    runs = pd.DataFrame([run for folder in folders for run in result(folder)])
    lines = [
        [
            str(nodes),
            median_range(own["round_s"], ".2f"),
            f"{own['cpu_s'].median():.2f}",
            f"{median(latency for latency, _ in own['latency_s']):.2f}",
            f"{own['sent_bytes'].median() / 1e6:.2f}",
        ]
        for nodes, own in runs.groupby("nodes")
    ]
    return table(["nodes", "round, s", "CPU, s", "token transfer, s", "sent, MB"], lines)


def block_sync(folders: Folders) -> str:
    runs = pd.DataFrame(result(folders[0]))
    shapes = {"wall_s": ".1f", "cpu_ms": ".2f", "peer_cpu_ms": ".2f", "peak_mib": ".0f"}
    line = [f"{runs['blocks'][0]:,}", *(median_range(runs[name], shape) for name, shape in shapes.items())]
    return table(["blocks", "time, s", "CPU per block, ms", "peer's CPU per block, ms", "peak memory, MiB"], [line])


def query_load(folders: Folders) -> str:
    found = result(folders[0])
    idle, loaded = np.array(found["idle"]), np.array(found["loaded"])
    line = [str(found["readers"]), *(median_range(one, ".2f") for one in (idle, loaded, loaded / idle))]
    return table(["readers", "blocks/s without them", "blocks/s with them", "ratio"], [line])


def simulator(folders: Folders) -> str:
    """FedAvg's CPU time per round, and the other sides' ratios to it in the same turn."""
    turns = pd.DataFrame(result(folders[0]))
    workloads = [turns[turns["workload"] == name] for name in WORKLOADS]
    lines = [["`fedavg`, s", *(median_range(own["fedavg"], ".2f") for own in workloads)]]
    for side, title in SIMULATORS.items():
        ratios = ((own[side] / own["fedavg"]).dropna() for own in workloads)
        lines.append([f"{title}, ratio", *(median_range(one, ".2f") if len(one) else "-" for one in ratios)])
    return table(["CPU time per round", *WORKLOADS.values()], lines)


def scoring(folders: Folders) -> str:
    """A job that several steps have measured is taken from the first."""
    lines = {}
    for job, runs in (item for folder in folders for item in result(folder).items()):
        cells = []
        for installation in ("torch", "small"):
            cpu_s, peak_mib = zip(*(run[installation] for run in runs), strict=True)
            # A child's peak memory is at least that of the benchmark, which one row does not exceed.
            cells += [median_range(cpu_s, ".2f"), "-" if job.endswith("one row") else f"{max(peak_mib):,.0f}"]
        lines.setdefault(job, [job, *cells])
    titles = ["job", "with torch: CPU, s", "peak memory, MiB", "small installation: CPU, s", "peak memory, MiB"]
    return table(titles, list(lines.values()))


def footprint(folders: Folders) -> str:
    """From the steps `network` and, last, `storage`."""
    runs, chain = pd.DataFrame([run for folder in folders[:-1] for run in result(folder)]), result(folders[-1])
    sites = f"with {chain['clients']} sites"
    lines = [
        [f"memory of a node and its worker, among {nodes} nodes", f"{median_range(own['memory_mib'], '.0f')} MiB"]
        for nodes, own in runs.groupby("nodes")
    ]
    lines += [
        [f"blocks per round, {sites}", f"{chain['block_bytes_a_round'] / 1000:.1f} kB"],
        [f"state per round, {sites}", f"{chain['state_bytes_a_round']['all'] / 1000:.1f} kB"],
        [f"`chain verify` without re-execution, {sites}", f"{chain['blocks_a_second']['chain verify']:,} blocks/s"],
    ]
    return table(["quantity", "measured"], lines)

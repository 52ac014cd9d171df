"""The plots of docs/internals/papers.md."""

from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from statistics import fmean
from typing import Any

from matplotlib import pyplot

from .result_tables import (
    FULL_DATA,
    METHODS,
    PAPER_ROWS,
    TOKEN,
    published,
    read_payouts,
    read_runs,
)

pyplot.switch_backend("Agg")

WANG_PANELS = {"wang-figure-2-resnet": "ResNet-18, CIFAR-10", "wang-figure-2-cnn": "small CNN, Fashion-MNIST"}
WANG_METHODS = {"fedavg": "federated", "centralised": "centralised"}


def draw_all(folder: Path) -> None:
    """Draw each plot beside the tables of its experiments, if the folder has them."""
    stored = {path.stem for path in folder.glob("*.csv")}
    if "bfln-figure-2" in stored:
        draw_rewards(folder / "bfln-figure-2.png", "bfln-figure-2", folder)
    if names := [name for name in WANG_PANELS if name in stored]:
        draw_losses(folder / "wang-figure-2.png", dict.fromkeys(names, folder))


def draw_beside_paper(path: Path) -> None:
    """One column per setting with all images: POST and GLOBAL by round, and the paper's figures as lines."""
    settings = defaultdict(list)
    for name, (setting, _) in FULL_DATA.items():
        if (path.parent / f"{name}.csv").exists():
            for (method, alpha), seeds in read_runs(name, path.parent).items():
                settings[f"{setting}, alpha {alpha:g}"].append((name, method, seeds))
    figure, panels = pyplot.subplots(2, len(settings), figsize=(4.5 * len(settings), 7), sharex="col")
    for (setting, runs), column in zip(settings.items(), panels.T, strict=True):
        for name, method, seeds in runs:
            (rows,) = seeds.values()
            title, colour = METHODS[method], f"C{list(METHODS).index(method)}"
            for metric, axes in zip(("post", "global"), column, strict=True):
                points = {int(row["round"]): float(row[metric]) for row in rows if row[metric]}
                axes.plot([*points], [*points.values()], marker=".", color=colour, label=title)
                axes.set(ylabel=metric.upper())
            for accuracy in published(name, method):
                column[0].axhline(accuracy, color=colour, linestyle="--", label=f"paper: {PAPER_ROWS[method]}")
        column[0].set(title=setting)
        column[0].legend(fontsize="small")
        for axes in column:
            axes.set(xlabel="learning round")
            axes.xaxis.get_major_locator().set_params(integer=True)
            axes.tick_params(labelbottom=True)
    figure.tight_layout()
    save(figure, path)


def draw_losses(path: Path, folders: Mapping[str, Path]) -> None:
    """Wang et al.'s figure 2: the mean loss over seeds by round, with one panel for each experiment's folder."""
    figure, panels = pyplot.subplots(1, len(folders), figsize=(6 * len(folders), 4), squeeze=False)
    for name, axes in zip(folders, panels[0], strict=True):
        for (method, _), seeds in read_runs(name, folders[name]).items():
            rounds = [int(row["round"]) for row in next(iter(seeds.values()))]
            means = [fmean(float(rows[place]["loss"]) for rows in seeds.values()) for place in range(len(rounds))]
            axes.plot(rounds, means, marker=".", label=WANG_METHODS[method])
        axes.xaxis.get_major_locator().set_params(integer=True)
        axes.set(xlabel="learning round", ylabel="training loss (nats)", title=WANG_PANELS[name])
        axes.legend()
    save(figure, path)


def draw_rewards(path: Path, name: str, folder: Path) -> None:
    """BFLN's figure 2: rewards over rounds, and the sum of the sizes of a client's clusters; one row per method."""
    payouts = read_payouts(name, folder)
    figure, panels = pyplot.subplots(
        len(payouts), 2, figsize=(12, 4 * len(payouts)), squeeze=False, layout="constrained"
    )
    for (method, clients), (trend, sums) in zip(payouts.items(), panels, strict=True):
        title, colours = f"{method.removeprefix('paa-')} clusters", pyplot.get_cmap("tab20")
        for client, rounds in sorted(clients.items()):
            earned = [sum(net for net, _ in rounds[: last + 1]) / TOKEN for last in range(len(rounds))]
            trend.plot(range(1, len(rounds) + 1), earned, linewidth=1, color=colours(client))
            sums.bar(client, sum(size for _, size in rounds), color=colours(client))
        trend.xaxis.get_major_locator().set_params(integer=True)
        trend.set(xlabel="learning round", ylabel="tokens earned", title=f"{title}: each client's reward")
        sums.set(
            xlabel="client", ylabel="sum of cluster sizes", title=f"{title}: cluster sizes", xticks=sorted(clients)
        )
    save(figure, path)


def save(figure: Any, path: Path) -> None:
    """Write a plot the same way each time."""
    figure.savefig(path, dpi=90, bbox_inches="tight", metadata={"Software": None})
    pyplot.close(figure)
